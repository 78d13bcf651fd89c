PRAGMA journal_mode = wal;
PRAGMA application_id = 0;
PRAGMA user_version = 0;
BEGIN TRANSACTION;
CREATE TABLE bothends_audit (
    id integer primary key autoincrement,
    at real not null default ((julianday('now') - 2440587.5) * 86400.0),
    by text not null,
    reason text not null default '',
    verb text not null,
    target text not null,
    detail text not null default '{}'
) strict;
CREATE TABLE bothends_blocked_keys (
    consumer integer not null,
    topic text not null,
    keyed integer not null,                  
    key blob not null,
    state text not null default 'retrying',
    next_at real not null,
    epoch integer not null default 0,
    lease_until real,
    worker text not null default '',
    since real not null default ((julianday('now') - 2440587.5) * 86400.0), line text, turn integer,
    primary key (consumer, topic, key, keyed)
) strict, without rowid;
INSERT INTO "bothends_blocked_keys" VALUES(1,'depot.parcels',1,X'62','retrying',1799527270.4183295,1799527267153002,NULL,'depot-1/4026531836:7789:16315',1799527266.7190015,NULL,NULL);
CREATE TABLE bothends_celery_calls (
    id text primary key,
    task_id text not null,
    task text not null,
    queue text not null,
    state text not null,
    message blob,
    stamps text,
    caused_by text,
    due_at real not null,
    deadline real not null,
    changed_at real not null,
    attempts integer not null default 0,
    refusals integer not null default 0,
    note text,
    worker text,
    deliveries integer not null default 0,
    starts integer not null default 0,
    uses_inbox integer not null default 0,
    revoked integer not null default 0,
    failed integer not null default 0,
    letter text
) strict;
CREATE TABLE bothends_celery_workers (
    queue text not null,
    name text not null,
    live_until real not null,
    busy_until real not null,
    primary key (queue, name)
) strict;
CREATE TABLE bothends_consumer_hours (
    consumer integer not null,
    hour integer not null,                    
    handled integer not null,
    copies integer not null,                  
    redelivered integer not null,             
    primary key (consumer, hour)
) strict;
INSERT INTO "bothends_consumer_hours" VALUES(1,499868,12,0,0);
CREATE TABLE bothends_consumers (
    id integer primary key autoincrement,
    name text not null unique,
    group_name text not null unique,
    former text not null default '[]',
    database text not null default '',
    service text not null,
    owner text not null default '',
    started_at real not null default ((julianday('now') - 2440587.5) * 86400.0),
    start_at text not null default '',
    topics text not null default '[]',
    broker text not null default '',         
    topic_ids text not null default '{}',    
    paused integer not null default 0,       
    parked_full integer not null default 0,  
    seen_at real not null default ((julianday('now') - 2440587.5) * 86400.0),    
    processed integer not null default 0
, purged_until real not null default 0) strict;
INSERT INTO "bothends_consumers" VALUES(1,'depot.shelves','depot.shelves','[]','96d3883ce0ad3081/9987092','depot','team-depot',1799527266.644007,'earliest','["depot.parcels"]','567ceea7985b4f71a572e00616ee830f depot.shelves','{"depot.parcels": "5548ceddcb0e41a49fb269097a756154"}',0,0,1799527268.1480022,2,0.0);
CREATE TABLE bothends_dead_counts (
    id integer primary key,
    hour integer not null,
    consumer integer not null,
    fingerprint text not null,
    letters integer not null,
    unique (hour, consumer, fingerprint)
) strict;
INSERT INTO "bothends_dead_counts" VALUES(1,0,1,'841f0c5705143e75',1);
INSERT INTO "bothends_dead_counts" VALUES(2,499868,1,'841f0c5705143e75',1);
CREATE TABLE bothends_dead_holds (
    consumer integer not null,
    fingerprint text not null,
    note text not null,
    by text not null,
    until real not null,
    primary key (consumer, fingerprint)
) strict, without rowid;
CREATE TABLE bothends_dead_letters (
    id integer primary key autoincrement,
    consumer integer not null,
    owner text not null default '',
    state text not null default 'open',
    reason text not null,
    fingerprint text not null,
    error text not null default '',
    source text not null default '',
    message_id text not null default '',
    type text not null default '',
    hash blob,
    edited_hash blob,
    topic text not null,
    record_log text not null,                
    record_partition integer not null,
    record_offset integer not null,
    timestamp_ms integer not null default -1,
    keyed integer not null default 0,
    key blob,
    record_key blob,
    position integer not null,               
    body blob,
    headers blob not null,
    attempts integer not null default 0,
    crashes integer not null default 0,
    redrives integer not null default 0,
    history text not null default '[]',
    at real not null default ((julianday('now') - 2440587.5) * 86400.0),
    changed_at real not null default ((julianday('now') - 2440587.5) * 86400.0)
) strict;
INSERT INTO "bothends_dead_letters" VALUES(1,1,'team-depot','open','permanent','841f0c5705143e75','Permanent: never','depot','01a2fc2e-f965-7225-bce5-681992222ff0','depot.parcel',X'FF39754D9C652B701D49975CBD3B27D6595B5C8F58ABBA2020DBDD66D2915F1E',NULL,'depot.parcels','567ceea7985b4f71a572e00616ee830f',0,3,1799527266664,1,X'63',X'63',3,X'7B226B6579223A2263222C226E616D65223A22646561642D31227D',X'9892AE63655F7370656376657273696F6EC403312E3092A563655F6964C42430316132666332652D663936352D373232352D626365352D36383139393232323266663092A963655F736F75726365C4056465706F7492A763655F74797065C40C6465706F742E70617263656C92A763655F74696D65C41B323032372D30312D30395432303A34313A30362E3636313030335A92AE63655F6461746176657273696F6EC4013192AC636F6E74656E742D74797065C4106170706C69636174696F6E2F6A736F6E92AF63655F706172746974696F6E6B6579C40163',1,0,0,'[{"at": "2027-01-09T20:41:06.721Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 68, in write\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]',1799527266.7249963,1799527266.7249963);
CREATE TABLE bothends_delayed (
    seq integer primary key,
    lane integer not null,
    id text not null, source text not null, type text not null, topic text not null, key blob, body blob,
    content_type text, time text not null, version integer not null, attributes text, headers blob,
    deliver_at real not null
) strict;
CREATE TABLE bothends_dropped (
    consumer integer not null,
    id text not null,
    source text not null,
    at real not null,
    primary key (consumer, id, source)
) strict;
CREATE TABLE bothends_effects (
    consumer integer not null,
    source text not null,
    message_id text not null,
    name text not null,
    state text not null,                     
    key text not null,
    result blob,
    error text not null default '',
    runs integer not null default 1,
    worker text not null default '',         
    lease_until real,                        
    decided_by text,
    started_at real not null default ((julianday('now') - 2440587.5) * 86400.0),
    changed_at real not null default ((julianday('now') - 2440587.5) * 86400.0), key_digest blob, outputs blob,
    primary key (consumer, message_id, source, name)
) strict;
CREATE TABLE bothends_given_ids (
    id text not null,
    source text not null,
    given_at real not null default ((julianday('now') - 2440587.5) * 86400.0),
    primary key (id, source)
) strict, without rowid;
CREATE TABLE bothends_held (
    seq integer primary key,
    lane integer not null,
    id text not null, source text not null, type text not null, topic text not null, key blob, body blob,
    content_type text, time text not null, version integer not null, attributes text, headers blob,
    state text not null,                     
    passed integer not null default 0,       
    attempts integer not null default 0,
    next_at real,                            
    reason text not null default '',
    error text not null default '',
    owner_request text,
    held_at real not null default ((julianday('now') - 2440587.5) * 86400.0)
) strict;
CREATE TABLE bothends_inbox (
    consumer integer not null,
    source text not null,
    id text not null,
    state text not null default 'p',         
    hash blob not null,
    changed_at real not null default ((julianday('now') - 2440587.5) * 86400.0),
    result blob, expires real, key_digest blob,
    primary key (consumer, id, source)
) strict, without rowid;
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2e-f960-714e-b05d-03aa6702191d','p',X'8750FF657001928523459A91A158C6626EE4164493168EB8D650EE3C0E3EC015',1799527266.7089834,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2e-f961-7391-a980-eb957f4e5efc','k',X'CCB82096C0D08415D1776142CD7E627A4FF3775137E51470CF7FA7197AEC906C',1799527266.7190015,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2e-f961-7391-a980-eb967023776f','k',X'E50655CB233FC0B0EB693D0667C933DF73BA7305D8898A7F438EF8425413112E',1799527266.7190015,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2e-f965-7225-bce5-681992222ff0','d',X'FF39754D9C652B701D49975CBD3B27D6595B5C8F58ABBA2020DBDD66D2915F1E',1799527266.7249963,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2e-fb4d-70e4-83be-8b7a6a5850f6','p',X'06381D229DB50714C8E2846B8734E809A21C3A45D8F83F3944BAE3E7E614835E',1799527267.2069893,NULL,NULL,NULL);
CREATE TABLE bothends_kept (
    id integer primary key autoincrement,
    source text not null,
    topic text not null,
    at real not null,
    count integer not null,
    size integer not null,
    manifest integer,
    pages integer not null default 0,
    ids blob not null,
    events blob not null
) strict;
INSERT INTO "bothends_kept" VALUES(1,'depot','depot.parcels',1799527266.6650085,4,629,1,1,X'7B226465706F742E70617263656C223A5B2230316132666332652D663936302D373134652D623035642D303361613637303231393164222C2230316132666332652D663936312D373339312D613938302D656239353766346535656663222C2230316132666332652D663936312D373339312D613938302D656239363730323337373666222C2230316132666332652D663936352D373232352D626365352D363831393932323232666630225D7D',X'949E000100C42430316132666332652D663936302D373134652D623035642D303361613637303231393164A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40161C41B7B226B6579223A2261222C226E616D65223A22646F6E652D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A30362E3635363830325A01C0C09E000200C42430316132666332652D663936312D373339312D613938302D656239353766346535656663A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40162C41D7B226B6579223A2262222C226E616D65223A227061726B65642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A30362E3635373638365A01C0C09E000300C42430316132666332652D663936312D373339312D613938302D656239363730323337373666A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40162C41D7B226B6579223A2262222C226E616D65223A22626568696E642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A30362E3635373738345A01C0C09E000400C42430316132666332652D663936352D373232352D626365352D363831393932323232666630A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40163C41B7B226B6579223A2263222C226E616D65223A22646561642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A30362E3636313030335A01C0C0');
INSERT INTO "bothends_kept" VALUES(2,'depot','depot.parcels',1799527267.005019,2,313,2,1,X'7B226465706F742E70617263656C223A5B2230316132666332652D666162392D373231362D623563372D303866333663623064623035222C2230316132666332652D666162612D373333622D616261312D656262346661333066633235225D7D',X'929E000600C42430316132666332652D666162392D373231362D623563372D303866333663623064623035A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40164C41B7B226B6579223A2264222C226E616D65223A226C6F73742D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A30372E3030313935325A01C0C09E000700C42430316132666332652D666162612D373333622D616261312D656262346661333066633235A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40165C41B7B226B6579223A2265222C226E616D65223A226C6F73742D32227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A30372E3030323838395A01C0C0');
INSERT INTO "bothends_kept" VALUES(3,'depot','depot.parcels',1799527267.1570196,1,163,3,1,X'7B226465706F742E70617263656C223A5B2230316132666332652D666234642D373065342D383362652D386237613661353835306636225D7D',X'919E000900C42430316132666332652D666234642D373065342D383362652D386237613661353835306636A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40165C4217B226B6579223A2265222C226E616D65223A226F76657274616B696E672D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A30372E3134393230325A01C0C0');
INSERT INTO "bothends_kept" VALUES(4,'depot','depot.parcels',1799527270.6290186,2,317,4,1,X'7B226465706F742E70617263656C223A5B2230316132666332662D303865312D373334622D626164332D393136613333303835633433222C2230316132666332662D303865322D373362652D383331632D653435646637333735663466225D7D',X'929E000B00C42430316132666332662D303865312D373334622D626164332D393136613333303835633433A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40161C41D7B226B6579223A2261222C226E616D65223A22756E726561642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31302E3632353138335A01C0C09E000C00C42430316132666332662D303865322D373362652D383331632D653435646637333735663466A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40162C41D7B226B6579223A2262222C226E616D65223A22756E726561642D32227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31302E3632363435305A01C0C0');
INSERT INTO "bothends_kept" VALUES(5,'depot','depot.parcels',1799527270.7250147,1,161,NULL,0,X'7B226465706F742E70617263656C223A5B2230316132666332662D303934312D373230332D623266662D633537316132303563396330225D7D',X'919E000E00C42430316132666332662D303934312D373230332D623266662D633537316132303563396330A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40161C41F7B226B6579223A2261222C226E616D65223A22756E6C69737465642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31302E3732313433305A01C0C0');
CREATE TABLE bothends_kept_topics (
    source text not null,
    topic text not null,
    outbox text not null,
    began real not null,
    listed integer not null default 0,
    added integer not null default 0,
    listed_at real not null,
    busy_at real not null,
    ended integer not null default 0,
    primary key (source, topic)
) strict;
INSERT INTO "bothends_kept_topics" VALUES('depot','depot.parcels','bc68a8ba597347e1',1799527266.6650085,4,4,1799527270.6770167,1799527270.6770167,0);
CREATE TABLE bothends_limit_counters (
    name text primary key,
    slot_at real not null,
    expires real not null,
    turns text not null default '[]'
) strict, without rowid;
CREATE TABLE bothends_manifests (
    id integer primary key autoincrement,
    consumer integer not null,
    origin integer not null,
    number integer not null,
    since real not null,
    count integer not null,
    missing integer not null default 0,
    pages blob not null
) strict;
INSERT INTO "bothends_manifests" VALUES(2,1,1,2,1799527267.005019,2,1,X'5B5B313739393532373236372E3030353031392C7B226465706F742E70617263656C223A5B2230316132666332652D666162392D373231362D623563372D303866333663623064623035222C2230316132666332652D666162612D373333622D616261312D656262346661333066633235225D7D5D5D');
CREATE TABLE bothends_meta (
    name text primary key,
    value text not null
) strict;
INSERT INTO "bothends_meta" VALUES('schema_version','14');
INSERT INTO "bothends_meta" VALUES('oldest_code','1');
INSERT INTO "bothends_meta" VALUES('cluster','sqlite');
INSERT INTO "bothends_meta" VALUES('id','96d3883ce0ad3081');
INSERT INTO "bothends_meta" VALUES('answers:1:depot.parcels','1799527266.6450129 [{"depot.parcel": ["declare.<locals>.shelve", 1799527266.6450129, -1.0, 1799527266.6450129, -1.0, null]}, true, null]');
INSERT INTO "bothends_meta" VALUES('added:1:depot.parcel','1799527266.6450129');
INSERT INTO "bothends_meta" VALUES('handler:1:depot.parcel declare.<locals>.shelve','1799527267.1439841');
INSERT INTO "bothends_meta" VALUES('handles:1:depot-1 (1a621a), process 7789','1799527270.5549896 [["depot.parcel"], true, 1799527266.6450129]');
INSERT INTO "bothends_meta" VALUES('address:1:96d3883ce0ad3081/9987092 sqlite:///shop.db','1799527267.1470017');
INSERT INTO "bothends_meta" VALUES('broker','memqueue:567ceea7985b4f71a572e00616ee830f');
INSERT INTO "bothends_meta" VALUES('publish depot','{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO "bothends_meta" VALUES('keep:depot','[315360000.0, true, 0.0, 1799527270.7199857]');
INSERT INTO "bothends_meta" VALUES('reads:1:depot.parcels','1799527266.6549907 [false, 1799527266.6549907, -1.0]');
INSERT INTO "bothends_meta" VALUES('received:1:depot.parcel','1799527270.5539837');
CREATE TABLE bothends_outages (
    consumer integer not null,
    handler text not null,
    version integer not null,
    state text not null,
    system text not null,
    call text not null,
    since real not null,
    next_at real not null,
    serial integer not null,
    proven integer not null,
    keys text not null,
    probe text not null,
    probes integer not null,
    pace integer not null,
    primary key (consumer, handler)
) strict;
CREATE TABLE bothends_outbox (
    seq integer primary key autoincrement,
    key_lane integer,              
    lane integer not null generated always as (coalesce(key_lane, seq & 63)) stored,
    id text not null,
    source text not null,
    type text not null,
    topic text not null,
    key blob,
    body blob,                     
    content_type text,
    time text not null,
    version integer not null default 1,
    attributes text,
    headers blob,
    deliver_at real                
) strict;
INSERT INTO "bothends_outbox" VALUES(15,10,'01a2fc2f-0980-7398-8d92-802bfa46c9fe','depot','depot.parcel','depot.parcels',X'61',X'7B226B6579223A2261222C226E616D65223A2277616974696E672D31227D','application/json','2027-01-09T20:41:10.784507Z',1,NULL,NULL,NULL);
INSERT INTO "bothends_outbox" VALUES(16,62,'01a2fc2f-0981-7335-b129-ebca749c926a','depot','depot.parcel','depot.parcels',X'62',X'7B226B6579223A2262222C226E616D65223A2277616974696E672D32227D','application/json','2027-01-09T20:41:10.785218Z',1,NULL,NULL,NULL);
CREATE TABLE bothends_parked (
    consumer integer not null,
    topic text not null,
    keyed integer not null,
    key blob not null,
    position integer not null,               
    source text not null,
    id text not null,
    type text not null,
    hash blob not null,
    record_log text not null,                
    record_partition integer not null,
    record_offset integer not null,
    timestamp_ms integer not null,
    record_key blob,
    body blob,
    headers blob not null,
    attempts integer not null default 0,
    crashes integer not null default 0,
    redrives integer not null default 0,
    dead_letter integer,
    reason text not null default '',
    error text not null default '',
    history text not null default '[]',
    parked_at real not null default ((julianday('now') - 2440587.5) * 86400.0),
    primary key (consumer, topic, key, keyed, position)
) strict;
INSERT INTO "bothends_parked" VALUES(1,'depot.parcels',1,X'62',1,'depot','01a2fc2e-f961-7391-a980-eb957f4e5efc','depot.parcel',X'CCB82096C0D08415D1776142CD7E627A4FF3775137E51470CF7FA7197AEC906C','567ceea7985b4f71a572e00616ee830f',0,1,1799527266664,X'62',X'7B226B6579223A2262222C226E616D65223A227061726B65642D31227D',X'9892AE63655F7370656376657273696F6EC403312E3092A563655F6964C42430316132666332652D663936312D373339312D613938302D65623935376634653565666392A963655F736F75726365C4056465706F7492A763655F74797065C40C6465706F742E70617263656C92A763655F74696D65C41B323032372D30312D30395432303A34313A30362E3635373638365A92AE63655F6461746176657273696F6EC4013192AC636F6E74656E742D74797065C4106170706C69636174696F6E2F6A736F6E92AF63655F706172746974696F6E6B6579C40162',8,0,0,NULL,'handler_error','RuntimeError: not now','[{"at": "2027-01-09T20:41:06.710Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:07.154Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:07.654Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:08.151Z", "attempt": 4, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:08.650Z", "attempt": 5, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:09.150Z", "attempt": 6, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:09.651Z", "attempt": 7, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:10.150Z", "attempt": 8, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n", "reason": "handler_error", "fingerprint": "8f558a11f10fdbc3"}]',1799527266.7190015);
INSERT INTO "bothends_parked" VALUES(1,'depot.parcels',1,X'62',2,'depot','01a2fc2e-f961-7391-a980-eb967023776f','depot.parcel',X'E50655CB233FC0B0EB693D0667C933DF73BA7305D8898A7F438EF8425413112E','567ceea7985b4f71a572e00616ee830f',0,2,1799527266664,X'62',X'7B226B6579223A2262222C226E616D65223A22626568696E642D31227D',X'9892AE63655F7370656376657273696F6EC403312E3092A563655F6964C42430316132666332652D663936312D373339312D613938302D65623936373032333737366692A963655F736F75726365C4056465706F7492A763655F74797065C40C6465706F742E70617263656C92A763655F74696D65C41B323032372D30312D30395432303A34313A30362E3635373738345A92AE63655F6461746176657273696F6EC4013192AC636F6E74656E742D74797065C4106170706C69636174696F6E2F6A736F6E92AF63655F706172746974696F6E6B6579C40162',0,0,0,NULL,'behind','','[]',1799527266.7190015);
CREATE TABLE bothends_parked_seq (
    one integer primary key check (one = 1),
    last_value integer not null
) strict;
INSERT INTO "bothends_parked_seq" VALUES(1,3);
CREATE TABLE bothends_redrive_jobs (
    id integer primary key autoincrement,
    request text unique,
    state text not null default 'running',
    by text not null,
    reason text not null,
    consumers text not null default '[]',
    fingerprint text not null,
    decisions text not null,
    rate real,
    stop_after_failures integer,
    total integer not null default 0,
    waiting integer not null default 0,
    done integer not null default 0,
    failed_again integer not null default 0,
    skipped integer not null default 0,
    refused integer not null default 0,
    refusals text not null default '[]',
    paced real,
    next_at real,
    at real not null,
    changed_at real not null
) strict;
CREATE TABLE bothends_redrive_letters (
    job integer not null,
    sent integer not null default 0,
    position integer not null,
    letter integer not null,
    state text not null,
    redrives integer not null,
    primary key (job, sent, position, letter)
) strict, without rowid;
CREATE TABLE bothends_relay_lanes (
    lane integer primary key check (lane between 0 and 63),
    relay integer
) strict;
INSERT INTO "bothends_relay_lanes" VALUES(0,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(1,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(2,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(3,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(4,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(5,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(6,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(7,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(8,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(9,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(10,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(11,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(12,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(13,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(14,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(15,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(16,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(17,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(18,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(19,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(20,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(21,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(22,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(23,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(24,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(25,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(26,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(27,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(28,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(29,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(30,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(31,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(32,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(33,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(34,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(35,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(36,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(37,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(38,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(39,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(40,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(41,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(42,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(43,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(44,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(45,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(46,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(47,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(48,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(49,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(50,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(51,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(52,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(53,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(54,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(55,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(56,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(57,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(58,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(59,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(60,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(61,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(62,NULL);
INSERT INTO "bothends_relay_lanes" VALUES(63,NULL);
CREATE TABLE bothends_relay_progress (
    id integer primary key autoincrement,
    relay integer not null,
    lanes integer not null,                  
    hwm integer not null,
    published integer not null default 0,
    at real not null default ((julianday('now') - 2440587.5) * 86400.0)
) strict;
INSERT INTO "bothends_relay_progress" VALUES(1,1,-1,4,4,1799527266.6650085);
INSERT INTO "bothends_relay_progress" VALUES(2,1,-1,5,1,1799527266.7080178);
INSERT INTO "bothends_relay_progress" VALUES(3,2,-1,7,2,1799527267.0059845);
INSERT INTO "bothends_relay_progress" VALUES(4,2,-1,8,1,1799527267.0549884);
INSERT INTO "bothends_relay_progress" VALUES(5,3,-1,9,1,1799527267.1570196);
INSERT INTO "bothends_relay_progress" VALUES(6,3,-1,10,1,1799527267.1989827);
INSERT INTO "bothends_relay_progress" VALUES(7,4,-1,12,2,1799527270.6290186);
INSERT INTO "bothends_relay_progress" VALUES(8,4,-1,13,1,1799527270.6820056);
INSERT INTO "bothends_relay_progress" VALUES(9,5,-1,14,1,1799527270.7250147);
CREATE TABLE bothends_relays (
    id integer primary key autoincrement,    
    name text not null,
    pid integer not null,
    host text not null,
    process text not null default '',        
    started_at real not null default ((julianday('now') - 2440587.5) * 86400.0),
    lease_s real not null,
    lease_until real not null,
    boot text not null,
    boot_until real not null,
    state text not null default 'ok',
    detail text not null default '',
    
    wants text not null default 'poll',
    source text not null default 'poll',
    reason text not null default ''
) strict;
CREATE TABLE bothends_requests (
    id text not null,
    source text not null,
    type text not null,
    hash blob not null,
    asked_at real not null,
    deadline real not null,
    replied_at real,
    reply_type text,
    reply_version integer,
    reply blob,
    replies integer not null default 0, key_digest blob,
    primary key (id, source)
) strict;
CREATE TABLE bothends_resent_keys (
    consumer integer not null,
    resend text not null,
    topic text not null,
    key blob not null,
    probes integer not null,
    newest integer not null,
    at real not null,
    primary key (consumer, resend, topic, key)
) strict;
CREATE TABLE bothends_runs (
    id integer primary key autoincrement,
    consumer integer not null,
    worker text not null,
    backend_pid integer not null,
    messages text not null,
    alone integer not null default 0,
    crashes integer not null default 0,
    opened real not null default ((julianday('now') - 2440587.5) * 86400.0),
    voided integer not null default 0
, lapses integer not null default 0, call text not null default '', slots text) strict;
CREATE TABLE bothends_sagas (
    consumer integer not null,
    key blob not null,
    id text not null,
    record blob not null,
    format integer not null default 1,
    started real not null,
    status text not null default 'unstarted',
    phase text not null default 'unstarted',
    fire_at real,
    alarm_at real,
    trouble text,
    closed real,
    primary key (consumer, key)
) strict;
CREATE TABLE bothends_sequences (
    consumer integer not null,
    topic text not null,
    key text not null,
    reached integer not null default 0,
    primary key (consumer, topic, key)
) strict, without rowid;
CREATE TABLE bothends_sources (
    id integer primary key autoincrement,
    consumer integer not null,
    topic text not null,
    source text not null,
    outbox text not null,
    epoch text not null,
    began real not null,
    number integer not null,
    gaps text not null default '[]',
    since real not null,
    until real not null,
    stated real not null default 0,
    ended integer not null default 0,
    unverified integer not null default 0,
    quiet_since real not null,
    checked_at real not null,
    unique (consumer, topic, source, outbox, epoch)
) strict;
INSERT INTO "bothends_sources" VALUES(1,1,'depot.parcels','depot','bc68a8ba597347e1','0cd8666848bf286d',1799527266.6650085,3,'[]',1799527266.6650085,1799527267.1570196,1799527267.1570196,0,0,1799527267.1999886,1799527267.1999886);
CREATE TABLE bothends_tasks (
    id text not null,
    source text not null,
    consumer text not null,
    topic text not null,
    call text not null,
    state text not null default 'open',
    outcome text,
    unique_key blob,
    due real not null,
    keep_s real not null,
    check_at real not null,
    primary key (id, source)
) strict;
CREATE TABLE bothends_timers (
    source text not null,
    name text not null,
    due_at real not null,
    latest_at real,
    moves integer not null default 0,
    error text,
    strict integer not null default 0,
    id text not null, type text not null, topic text not null, key blob, body blob,
    content_type text, time text not null, version integer not null, attributes text, headers blob,
    primary key (source, name)
) strict;
CREATE TABLE handled (n integer primary key, key text, name text);
INSERT INTO "handled" VALUES(1,'a','done-1');
INSERT INTO "handled" VALUES(2,'e','overtaking-1');
CREATE UNIQUE INDEX bothends_outbox_id on bothends_outbox (id, source);
CREATE INDEX bothends_given_ids_given_at on bothends_given_ids (given_at);
CREATE INDEX bothends_held_key on bothends_held (lane, topic, key, seq) where not passed;
CREATE INDEX bothends_held_next_at on bothends_held (next_at) where next_at is not null;
CREATE INDEX bothends_held_unavailable on bothends_held (topic, seq) where state = 'unavailable';
CREATE INDEX bothends_held_request on bothends_held (seq) where owner_request is not null;
CREATE INDEX bothends_held_turn on bothends_held (lane, topic, key) where next_at is not null;
CREATE VIEW bothends_held_heads as select seq, lane, topic, key from bothends_held where next_at is not null;
CREATE TRIGGER bothends_held_heads_kept instead of insert on bothends_held_heads begin
    update bothends_held set next_at = null
    where lane = new.lane and topic = new.topic and key = new.key and next_at is not null
      and (passed or state not in ('retrying', 'behind') or exists (select 1 from bothends_held b where
        b.lane = bothends_held.lane and b.topic = bothends_held.topic and b.key = bothends_held.key and not b.passed
        and b.seq < bothends_held.seq));
    update bothends_held set next_at = (julianday('now') - 2440587.5) * 86400.0
    where seq = (select b.seq from bothends_held b where b.lane = new.lane and b.topic = new.topic and b.key = new.key
        and not b.passed order by b.seq limit 1) and state in ('retrying', 'behind') and next_at is null;
    update bothends_held set next_at = (julianday('now') - 2440587.5) * 86400.0
    where new.key is null and seq = new.seq and not passed and state in ('retrying', 'behind') and next_at is null;
end;
CREATE TRIGGER bothends_held_inserted after insert on bothends_held begin
    insert into bothends_held_heads (seq, lane, topic, key) values (new.seq, new.lane, new.topic, new.key);
end;
CREATE TRIGGER bothends_held_updated after update of state, passed, next_at on bothends_held begin
    insert into bothends_held_heads (seq, lane, topic, key) values (new.seq, new.lane, new.topic, new.key);
end;
CREATE TRIGGER bothends_held_deleted after delete on bothends_held begin
    insert into bothends_held_heads (seq, lane, topic, key) values (old.seq, old.lane, old.topic, old.key);
end;
CREATE INDEX bothends_delayed_deliver_at on bothends_delayed (deliver_at);
CREATE INDEX bothends_inbox_changed_at on bothends_inbox (consumer, changed_at) where state = 'p';
CREATE INDEX bothends_blocked_keys_next_at on bothends_blocked_keys (consumer, next_at) where state <> 'held';
CREATE INDEX bothends_parked_id on bothends_parked (consumer, id);
CREATE INDEX bothends_dead_letters_message_id on bothends_dead_letters (consumer, message_id);
CREATE INDEX bothends_dead_letters_closed on bothends_dead_letters (changed_at) where state in ('done', 'discarded');
CREATE UNIQUE INDEX bothends_dead_letters_origin
    on bothends_dead_letters (consumer, topic, record_log, record_partition, record_offset) where message_id = '';
CREATE INDEX bothends_runs_consumer on bothends_runs (consumer);
CREATE INDEX bothends_effects_changed_at on bothends_effects (changed_at);
CREATE INDEX bothends_inbox_expires on bothends_inbox (expires) where expires is not null;
CREATE INDEX bothends_requests_deadline on bothends_requests (deadline);
CREATE INDEX bothends_dead_letters_cause on bothends_dead_letters (consumer, fingerprint, position) where state = 'open';
CREATE INDEX bothends_dead_letters_age on bothends_dead_letters (consumer, fingerprint, at) where state = 'open';
CREATE INDEX bothends_dead_letters_order on bothends_dead_letters (position) where state = 'open';
CREATE INDEX bothends_dead_letters_consumer on bothends_dead_letters (consumer, position) where state = 'open';
CREATE INDEX bothends_dead_letters_key on bothends_dead_letters (consumer, topic, key, keyed) where state = 'open';
CREATE INDEX bothends_audit_target on bothends_audit (target);
CREATE INDEX bothends_audit_verb on bothends_audit (verb, at);
CREATE VIEW bothends_dead_count as select hour, consumer, fingerprint, letters from bothends_dead_counts where false;
CREATE TRIGGER bothends_dead_counted instead of insert on bothends_dead_count begin
    insert into bothends_dead_counts (hour, consumer, fingerprint, letters)
    values (new.hour, new.consumer, new.fingerprint, new.letters) on conflict do update set letters = letters + excluded.letters;
    delete from bothends_dead_counts
    where hour = new.hour and consumer = new.consumer and fingerprint = new.fingerprint and letters = 0;
end;
CREATE TRIGGER bothends_dead_inserted after insert on bothends_dead_letters begin
    insert into bothends_dead_count select 0, new.consumer, new.fingerprint, 1 where new.state = 'open';
    insert into bothends_dead_count values (max(1, cast(new.at / 3600 as integer)), new.consumer, new.fingerprint, 1);
end;
CREATE TRIGGER bothends_dead_updated after update of state, consumer, fingerprint on bothends_dead_letters begin
    insert into bothends_dead_count select 0, old.consumer, old.fingerprint, -1 where old.state = 'open';
    insert into bothends_dead_count select 0, new.consumer, new.fingerprint, 1 where new.state = 'open';
    insert into bothends_dead_count select max(1, cast(new.changed_at / 3600 as integer)), new.consumer, new.fingerprint, 1
    where new.state = 'open' and old.state = 'redriven';
end;
CREATE TRIGGER bothends_dead_deleted after delete on bothends_dead_letters when old.state = 'open' begin
    insert into bothends_dead_count values (0, old.consumer, old.fingerprint, -1);
end;
CREATE INDEX bothends_redrive_jobs_next_at on bothends_redrive_jobs (next_at) where next_at is not null;
CREATE INDEX bothends_kept_at on bothends_kept (source, at);
CREATE INDEX bothends_kept_manifest on bothends_kept (source, topic, manifest) where manifest > 0;
CREATE INDEX bothends_kept_unlisted on bothends_kept (id) where manifest is null;
CREATE INDEX bothends_manifests_consumer on bothends_manifests (consumer, missing, id);
CREATE INDEX bothends_dropped_at on bothends_dropped (consumer, at);
CREATE INDEX bothends_effects_in_progress on bothends_effects (worker) where state = 'in_progress';
CREATE INDEX bothends_blocked_keys_leased on bothends_blocked_keys (worker) where lease_until is not null;
CREATE INDEX bothends_tasks_check_at on bothends_tasks (check_at);
CREATE INDEX bothends_tasks_unique on bothends_tasks (unique_key, due) where unique_key is not null;
CREATE INDEX bothends_timers_due on bothends_timers (due_at);
CREATE INDEX bothends_timers_key on bothends_timers (key, due_at) where key is not null;
CREATE INDEX bothends_timers_failed on bothends_timers (source) where error is not null;
CREATE INDEX bothends_blocked_keys_lines on bothends_blocked_keys (consumer, line, turn)
    where state = 'waiting' and line is not null;
CREATE INDEX bothends_blocked_keys_failing on bothends_blocked_keys (consumer) where state <> 'waiting';
CREATE INDEX bothends_parked_waiting on bothends_parked (consumer) where reason = 'waiting';
CREATE INDEX bothends_parked_failing on bothends_parked (consumer) where reason <> 'waiting';
CREATE INDEX bothends_runs_with_slots on bothends_runs (id) where slots is not null;
CREATE INDEX bothends_sagas_id on bothends_sagas (id);
CREATE INDEX bothends_sagas_open on bothends_sagas (consumer, key) where closed is null;
CREATE INDEX bothends_sagas_fire on bothends_sagas (consumer, fire_at) where fire_at is not null;
CREATE INDEX bothends_sagas_alarm on bothends_sagas (consumer, alarm_at) where alarm_at is not null;
CREATE INDEX bothends_sagas_closed on bothends_sagas (consumer, closed) where closed is not null;
CREATE INDEX bothends_effects_undecided on bothends_effects (consumer) where state = 'unknown' and decided_by is null;
CREATE INDEX bothends_celery_calls_deadline on bothends_celery_calls (state, deadline);
CREATE INDEX bothends_celery_calls_task on bothends_celery_calls (task_id);
CREATE INDEX bothends_celery_calls_sent on bothends_celery_calls (state, queue, deadline) where state = 'sent';
CREATE INDEX bothends_celery_calls_stamped on bothends_celery_calls (id) where stamps is not null;
CREATE INDEX bothends_celery_calls_cause on bothends_celery_calls (caused_by) where caused_by is not null;
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('bothends_consumers',1);
INSERT INTO "sqlite_sequence" VALUES('bothends_relays',5);
INSERT INTO "sqlite_sequence" VALUES('bothends_outbox',16);
INSERT INTO "sqlite_sequence" VALUES('bothends_kept',5);
INSERT INTO "sqlite_sequence" VALUES('bothends_relay_progress',9);
INSERT INTO "sqlite_sequence" VALUES('bothends_runs',11);
INSERT INTO "sqlite_sequence" VALUES('bothends_dead_letters',1);
INSERT INTO "sqlite_sequence" VALUES('bothends_sources',1);
INSERT INTO "sqlite_sequence" VALUES('bothends_manifests',3);
COMMIT;
