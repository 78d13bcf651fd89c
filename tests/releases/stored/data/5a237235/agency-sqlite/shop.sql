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
CREATE TABLE bothends_consumer_hours (
    consumer integer not null,
    hour integer not null,                    
    handled integer not null,
    copies integer not null,                  
    redelivered integer not null,             
    primary key (consumer, hour)
) strict;
INSERT INTO "bothends_consumer_hours" VALUES(4,499869,2,0,0);
INSERT INTO "bothends_consumer_hours" VALUES(5,499869,2,0,0);
INSERT INTO "bothends_consumer_hours" VALUES(2,499869,1,0,0);
INSERT INTO "bothends_consumer_hours" VALUES(3,499869,4,0,0);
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
INSERT INTO "bothends_consumers" VALUES(1,'shop.celery','shop.celery','[]','08cf6b012dfa9538/9994295','shop','',1799529218.7140062,'earliest','[]','','{}',0,0,1799529218.7140062,0,0.0);
INSERT INTO "bothends_consumers" VALUES(2,'shop.tasks.default','shop.tasks.default','[]','08cf6b012dfa9538/9994295','shop','',1799529218.792984,'earliest','["shop.tasks.default"]','52645fac13804f0b89226af109018098','{"shop.tasks.default": "d108b16cf60e462b963eecce4b3eee72"}',0,0,1799529219.4940062,1,0.0);
INSERT INTO "bothends_consumers" VALUES(3,'shop.trips','shop.trips','[]','08cf6b012dfa9538/9994295','shop','',1799529218.8839912,'earliest','["trips", "shop.trips.replies"]','52645fac13804f0b89226af109018098','{"trips": "5d41dd3b0a134d79988fe0b48536d667", "shop.trips.replies": "a902441e0c9c4fdfa45812254d86d4d1"}',0,0,1799529219.503984,4,0.0);
INSERT INTO "bothends_consumers" VALUES(4,'shop.tickets','shop.tickets','[]','08cf6b012dfa9538/9994295','shop','',1799529218.9119935,'earliest','["tickets"]','52645fac13804f0b89226af109018098','{"tickets": "45536fccb7a44097ba5877d548c751b5"}',0,0,1799529219.4369957,2,0.0);
INSERT INTO "bothends_consumers" VALUES(5,'shop.seats','shop.seats','[]','08cf6b012dfa9538/9994295','shop','',1799529219.0159962,'earliest','["seat.reserve", "seat.release"]','52645fac13804f0b89226af109018098','{"seat.release": "56855240106245678b8d4f6bb9712ef7", "seat.reserve": "be8f350428ea4c6cbacfd23ce3e2fe6d"}',0,0,1799529219.4670095,2,0.0);
CREATE TABLE bothends_dead_counts (
    id integer primary key,
    hour integer not null,
    consumer integer not null,
    fingerprint text not null,
    letters integer not null,
    unique (hour, consumer, fingerprint)
) strict;
INSERT INTO "bothends_dead_counts" VALUES(1,0,1,'33b99f3aea179ce9',1);
INSERT INTO "bothends_dead_counts" VALUES(2,499869,1,'33b99f3aea179ce9',1);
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
INSERT INTO "bothends_dead_letters" VALUES(1,1,'','open','handler_error','33b99f3aea179ce9','ValueError: the card is unknown','shop/celery','01a2fc4c-c4f4-719f-a8f4-115038a23865','celery.task',X'93EE3821D3703367DF43D6BD81A77D9F4010DE020870AF3850EB36395E790D28',NULL,'celery.agency.shop.tasks.charge','',0,0,1799529219316,0,X'30316132666334632D633466342D373139662D613866342D313135303338613233383635',NULL,1,X'7B227461736B223A202273686F702E7461736B732E636861726765222C202261726773223A205B2263616C6C207468617420686173206661696C6564225D2C20226B7761726773223A207B7D2C20226172675F6E616D6573223A205B226E616D65225D2C20226F7074696F6E73223A207B227461736B5F6964223A202236356239313465642D323766382D343334342D393730382D393261343466353938626632222C202272657472696573223A20302C2022726F6F745F6964223A202236356239313465642D323766382D343334342D393730382D393261343466353938626632222C2022706172656E745F6964223A206E756C6C2C2022736861646F77223A206E756C6C2C202269676E6F72655F726573756C74223A2066616C73652C20227265706C616365645F7461736B5F6E657374696E67223A20302C202274696D655F6C696D6974223A206E756C6C2C2022736F66745F74696D655F6C696D6974223A206E756C6C2C20227072696F72697479223A20302C20227265706C795F746F223A202230333936656331632D343236362D333837312D393233622D613230633633376335326531222C202268656164657273223A207B7D2C2022636861696E223A206E756C6C2C20226C696E6B223A206E756C6C2C20226C696E6B5F6572726F72223A206E756C6C2C20227175657565223A20226167656E6379227D7D',X'9692AE63655F7370656376657273696F6EC403312E3092A563655F6964C42430316132666334632D633466342D373139662D613866342D31313530333861323338363592A963655F736F75726365C40B73686F702F63656C65727992A763655F74797065C40B63656C6572792E7461736B92AA63655F7375626A656374C41173686F702E7461736B732E63686172676592AC636F6E74656E742D74797065C4106170706C69636174696F6E2F6A736F6E',1,0,0,'[{"at": "2027-01-09T21:13:39.316Z", "attempt": 1, "error": "ValueError: the card is unknown", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/celery/app/trace.py\", line 564, in trace_task\n    R = retval = fun(*args, **kwargs)\n                 ~~~^^^^^^^^^^^^^^^^^\n  File \"/opt/python/lib/python3.15/site-packages/celery/app/trace.py\", line 883, in __protected_call__\n    return self.run(*args, **kwargs)\n           ~~~~~~~~^^^^^^^^^^^^^^^^^\n  File \"/srv/shop/shop/tasks.py\", line 40, in charge\n    raise ValueError(\"the card is unknown\")\nValueError: the card is unknown\n"}]',1799529219.3189919,1799529219.3189919);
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
    changed_at real not null default ((julianday('now') - 2440587.5) * 86400.0), key_digest blob,
    primary key (consumer, message_id, source, name)
) strict;
INSERT INTO "bothends_effects" VALUES(5,'shop','e5515ddb-c269-51ad-bcf2-75d15f81c149.2ed4883b0881.do','(deadline)','completed','step',NULL,'',1,'',NULL,NULL,1799529219.1910102,1799529219.1910102,NULL);
INSERT INTO "bothends_effects" VALUES(5,'shop','62303df5-aba2-5233-9fe4-ee6ecefff11b.2ed4883b0881.do','(deadline)','completed','step',NULL,'',1,'',NULL,NULL,1799529219.2610159,1799529219.2610159,NULL);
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
INSERT INTO "bothends_inbox" VALUES(1,'shop/celery','01a2fc4c-b34e-7276-b4a1-7d2c9e12e026','p',X'9A141A09D10F4730980677D0E6DF281C',1799529219.2229958,NULL,1800134019.2229958,NULL);
INSERT INTO "bothends_inbox" VALUES(1,'shop/celery','01a2fc4c-b354-7067-983f-6262e2f59dd0','p',X'63ABDE068BA2412585610F9073376AD3',1799529219.2439973,NULL,1800134019.2439973,NULL);
INSERT INTO "bothends_inbox" VALUES(2,'shop','01a2fc4c-b35a-7082-98b2-d3acd53e4808','p',X'571E65A4FFB4D689C8A2987177B2547D0F9215F090830FFE01E9A437B4977352',1799529219.3990157,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(3,'shop','01a2fc4c-b0e6-704f-87d9-8d82c2aac1c8','p',X'5A95967C333362C4B64110529ECA15AAC2BA6FA0C46DD143D64C680612B25C46',1799529219.1169813,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(3,'shop','01a2fc4c-b124-7179-b867-298ecd5b3248','p',X'AC0FB77F61DEDF35228512BDB348A0B43D7EE4FA42DB28D77EF941422696BD33',1799529219.1459894,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(3,'shop','01a2fc4c-c484-73ad-a452-2ac06fa44000','p',X'5314EAC24FFFCC862748517EE890DF943B179BBD82D6AE7D5D07B219D2EA81D0',1799529219.2800059,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(3,'shop','01a2fc4c-c4c2-73be-ad33-2c75c27cd03d','p',X'5314EAC24FFFCC862748517EE890DF943B179BBD82D6AE7D5D07B219D2EA81D0',1799529219.2979903,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(4,'shop','3fe3cbb8-a85f-59a6-b0bf-38d2e0c3a89c','p',X'55347574EF64A72CCF8F005276D0FA9EBE7796686A7A41ED2D068D537DA16019',1799529219.3589835,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(4,'shop','9749a372-9878-5c25-9fb0-484f1b8b8dc0','p',X'A75637E568958695BC72F8EED6228542012DEE80D445D796B63C008322A8669D',1799529219.3350048,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(5,'shop','62303df5-aba2-5233-9fe4-ee6ecefff11b.2ed4883b0881.do','p',X'AC0FB77F61DEDF35228512BDB348A0B43D7EE4FA42DB28D77EF941422696BD33',1799529219.2649989,X'94AD736561742E726573657276656401C40E7B2273656174223A22313241227DB06170706C69636174696F6E2F6A736F6E',NULL,X'8E016391C88C77D6773DEAB343B91F5336015B3B73F334C4');
INSERT INTO "bothends_inbox" VALUES(5,'shop','e5515ddb-c269-51ad-bcf2-75d15f81c149.2ed4883b0881.do','p',X'5A95967C333362C4B64110529ECA15AAC2BA6FA0C46DD143D64C680612B25C46',1799529219.1959992,X'94AD736561742E726573657276656401C40E7B2273656174223A22313241227DB06170706C69636174696F6E2F6A736F6E',NULL,X'A8A4C692B93BFDE4D4A743E8191AFCE236015B3B73F334C4');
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
CREATE TABLE bothends_meta (
    name text primary key,
    value text not null
) strict;
INSERT INTO "bothends_meta" VALUES('schema_version','12');
INSERT INTO "bothends_meta" VALUES('oldest_code','1');
INSERT INTO "bothends_meta" VALUES('broker','celery+embedded:52645fac13804f0b89226af109018098');
INSERT INTO "bothends_meta" VALUES('cluster','sqlite');
INSERT INTO "bothends_meta" VALUES('publish shop','{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO "bothends_meta" VALUES('id','08cf6b012dfa9538');
INSERT INTO "bothends_meta" VALUES('start:1:2a764ea2c85944bbb94e1d7006d63b0f','1799529218.7690048');
INSERT INTO "bothends_meta" VALUES('address:1:08cf6b012dfa9538/9994295 sqlite:////srv/shop/db.sqlite3','1799529218.7760055');
INSERT INTO "bothends_meta" VALUES('answers:2:shop.tasks.default','1799529218.792984 [{"django.task": ["Backend._handler.<locals>.run_task", 1799529218.792984, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('handler:2:django.task Backend._handler.<locals>.run_task','1799529218.792984');
INSERT INTO "bothends_meta" VALUES('start:2:49815d2f30c048039794d1778ba6252b','1799529218.8269808');
INSERT INTO "bothends_meta" VALUES('address:2:08cf6b012dfa9538/9994295 sqlite:////srv/shop/db.sqlite3','1799529218.8310041');
INSERT INTO "bothends_meta" VALUES('answers:3:shop.trips.replies','1799529218.8909917 [{"bothends-request-failed": ["Trip", 1799529218.8849971, -1.0, -1.0, -1.0, null], "bothends-saga-deadline": ["Trip", 1799529218.8849971, -1.0, -1.0, -1.0, null], "seat.reserved": ["Reserved", 1799529218.8849971, -1.0, -1.0, -1.0, null], "trip.booked": ["start", 1799529218.8849971, -1.0, -1.0, -1.0, null], "trip.paid": ["issue", 1799529218.8849971, -1.0, -1.0, -1.0, null], "trip.cancelled": ["give_up", 1799529218.8849971, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('answers:3:trips','1799529218.8909917 [{"bothends-request-failed": ["Trip", 1799529218.8849971, -1.0, -1.0, -1.0, null], "bothends-saga-deadline": ["Trip", 1799529218.8849971, -1.0, -1.0, -1.0, null], "seat.reserved": ["Reserved", 1799529218.8849971, -1.0, -1.0, -1.0, null], "trip.booked": ["start", 1799529218.8849971, -1.0, -1.0, -1.0, null], "trip.paid": ["issue", 1799529218.8849971, -1.0, -1.0, -1.0, null], "trip.cancelled": ["give_up", 1799529218.8849971, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('handler:3:bothends-request-failed Trip','1799529218.8909917');
INSERT INTO "bothends_meta" VALUES('handler:3:bothends-saga-deadline Trip','1799529218.8909917');
INSERT INTO "bothends_meta" VALUES('handler:3:seat.reserved Reserved','1799529218.8909917');
INSERT INTO "bothends_meta" VALUES('handler:3:trip.booked start','1799529218.8909917');
INSERT INTO "bothends_meta" VALUES('handler:3:trip.cancelled give_up','1799529218.8909917');
INSERT INTO "bothends_meta" VALUES('handler:3:trip.paid issue','1799529218.8909917');
INSERT INTO "bothends_meta" VALUES('start:3:8584561cbf474e9f90d993d07c462f6e','1799529218.8969865');
INSERT INTO "bothends_meta" VALUES('address:3:08cf6b012dfa9538/9994295 sqlite:////srv/shop/db.sqlite3','1799529218.9029813');
INSERT INTO "bothends_meta" VALUES('answers:4:tickets','1799529218.918994 [{"ticket.issued": ["deliver", 1799529218.9129994, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('handler:4:ticket.issued deliver','1799529218.918994');
INSERT INTO "bothends_meta" VALUES('start:4:e5c2e47b1e864aa3b043fc8a9b5f6b03','1799529218.9350069');
INSERT INTO "bothends_meta" VALUES('address:4:08cf6b012dfa9538/9994295 sqlite:////srv/shop/db.sqlite3','1799529218.9389899');
INSERT INTO "bothends_meta" VALUES('reads:2:shop.tasks.default','1799529218.9859822 [false, 1799529218.9850166, -1.0]');
INSERT INTO "bothends_meta" VALUES('answers:5:seat.release','1799529219.0559878 [{"seat.reserve": ["reserve", 1799529219.0159962, -1.0, -1.0, -1.0, null], "seat.release": ["release", 1799529219.0159962, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('answers:5:seat.reserve','1799529219.0569937 [{"seat.reserve": ["reserve", 1799529219.0159962, -1.0, -1.0, -1.0, null], "seat.release": ["release", 1799529219.0159962, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('handler:5:seat.release release','1799529219.0569937');
INSERT INTO "bothends_meta" VALUES('handler:5:seat.reserve reserve','1799529219.0569937');
INSERT INTO "bothends_meta" VALUES('start:5:a8cdc41a99f74b46a10f61a91b6311f1','1799529219.0689831');
INSERT INTO "bothends_meta" VALUES('address:5:08cf6b012dfa9538/9994295 sqlite:////srv/shop/db.sqlite3','1799529219.069989');
INSERT INTO "bothends_meta" VALUES('reads:3:shop.trips.replies','1799529219.0769897 [false, 1799529219.0769897, -1.0]');
INSERT INTO "bothends_meta" VALUES('reads:3:trips','1799529219.081013 [false, 1799529219.081013, -1.0]');
INSERT INTO "bothends_meta" VALUES('reads:4:tickets','1799529219.1659854 [false, 1799529219.1659853, -1.0]');
INSERT INTO "bothends_meta" VALUES('reads:5:seat.release','1799529219.1729858 [false, 1799529219.1729858, -1.0]');
INSERT INTO "bothends_meta" VALUES('reads:5:seat.reserve','1799529219.1729858 [false, 1799529219.1729858, -1.0]');
INSERT INTO "bothends_meta" VALUES('received:4:ticket.issued','1799529219.4400132');
INSERT INTO "bothends_meta" VALUES('received:5:seat.reserve','1799529219.4670095');
INSERT INTO "bothends_meta" VALUES('received:2:django.task','1799529219.4960177');
INSERT INTO "bothends_meta" VALUES('received:3:seat.reserved','1799529219.5049896');
INSERT INTO "bothends_meta" VALUES('received:3:trip.booked','1799529219.5049896');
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
INSERT INTO "bothends_outbox" VALUES(12,NULL,'01a2fc4c-d59d-7044-8c39-be6b7c561c5e','shop/celery','celery.task','celery.agency.shop.tasks.note',NULL,X'94D92430316132666334632D643539642D373034342D386333392D626536623763353631633565AF73686F702E7461736B732E6E6F7465A66167656E63799193C4615B5B2263616C6C20696E20746865206F7574626F78225D2C207B7D2C207B2263616C6C6261636B73223A206E756C6C2C20226572726261636B73223A206E756C6C2C2022636861696E223A206E756C6C2C202263686F7264223A206E756C6C7D5DDA04ED7B2265786368616E6765223A2022222C2022726F7574696E675F6B6579223A20226167656E6379222C202264656C69766572795F6D6F6465223A20322C202268656164657273223A207B226C616E67223A20227079222C20227461736B223A202273686F702E7461736B732E6E6F7465222C20226964223A202264303935643166372D363230332D346330302D396639612D313139646566333634633162222C2022736861646F77223A206E756C6C2C2022657461223A206E756C6C2C202265787069726573223A206E756C6C2C202267726F7570223A206E756C6C2C202267726F75705F696E646578223A206E756C6C2C202272657472696573223A20302C202274696D656C696D6974223A205B6E756C6C2C206E756C6C5D2C2022726F6F745F6964223A202264303935643166372D363230332D346330302D396639612D313139646566333634633162222C2022706172656E745F6964223A206E756C6C2C20226172677372657072223A2022282763616C6C20696E20746865206F7574626F78272C29222C20226B776172677372657072223A20227B7D222C20226F726967696E223A202267656E333235373740766D222C202269676E6F72655F726573756C74223A2066616C73652C20227265706C616365645F7461736B5F6E657374696E67223A20302C20227374616D7065645F68656164657273223A206E756C6C2C20227374616D7073223A207B7D7D2C2022636F7272656C6174696F6E5F6964223A202264303935643166372D363230332D346330302D396639612D313139646566333634633162222C20227265706C795F746F223A202266343532393334302D343535362D333362372D616430322D643061643439303835336233222C2022636F6E74656E745F74797065223A20226170706C69636174696F6E2F6A736F6E222C2022636F6E74656E745F656E636F64696E67223A20227574662D38222C2022717565756573223A205B7B226E616D65223A20226167656E6379222C202265786368616E6765223A207B226E616D65223A20226167656E6379222C202274797065223A2022646972656374222C2022617267756D656E7473223A206E756C6C2C202264757261626C65223A20747275652C202270617373697665223A2066616C73652C20226175746F5F64656C657465223A2066616C73652C202264656C69766572795F6D6F6465223A206E756C6C2C20226E6F5F6465636C617265223A2066616C73657D2C2022726F7574696E675F6B6579223A20226167656E6379222C202271756575655F617267756D656E7473223A206E756C6C2C202262696E64696E675F617267756D656E7473223A206E756C6C2C2022636F6E73756D65725F617267756D656E7473223A206E756C6C2C202264757261626C65223A20747275652C20226578636C7573697665223A2066616C73652C20226175746F5F64656C657465223A2066616C73652C20226E6F5F61636B223A2066616C73652C2022616C696173223A206E756C6C2C202262696E64696E6773223A205B5D2C20226E6F5F6465636C617265223A206E756C6C2C202265787069726573223A206E756C6C2C20226D6573736167655F74746C223A206E756C6C2C20226D61785F6C656E677468223A206E756C6C2C20226D61785F6C656E6774685F6279746573223A206E756C6C2C20226D61785F7072696F72697479223A206E756C6C7D5D2C202265786368616E676573223A205B5D7DC0',NULL,'2027-01-09T21:13:43.581623Z',1,'{"subject":"shop.tasks.note"}',NULL,NULL);
INSERT INTO "bothends_outbox" VALUES(13,NULL,'01a2fc4c-d5a1-7163-bac6-1f501ab549c9','shop','django.task','shop.tasks.default',NULL,X'7B227461736B223A2273686F702E7461736B732E696E766F696365222C2261726773223A5B227461736B20696E20746865206F7574626F78225D2C226B7761726773223A7B7D2C226172675F6E616D6573223A5B226E616D65225D2C227072696F72697479223A302C2269735F6173796E63223A66616C73652C226861735F726573756C74223A747275657D','application/json','2027-01-09T21:13:43.585596Z',1,'{"subject":"shop.tasks.invoice"}',NULL,NULL);
INSERT INTO "bothends_outbox" VALUES(14,NULL,'01a2fc4c-d5d0-73c3-8509-448ced3f4c79','shop/celery','celery.task','celery.agency.shop.tasks.note',NULL,X'94D92430316132666334632D643564302D373363332D383530392D343438636564336634633739AF73686F702E7461736B732E6E6F7465A66167656E63799193C4645B5B2263616C6C2077697468206120636F756E74646F776E225D2C207B7D2C207B2263616C6C6261636B73223A206E756C6C2C20226572726261636B73223A206E756C6C2C2022636861696E223A206E756C6C2C202263686F7264223A206E756C6C7D5DDA050D7B2265786368616E6765223A2022222C2022726F7574696E675F6B6579223A20226167656E6379222C202264656C69766572795F6D6F6465223A20322C202268656164657273223A207B226C616E67223A20227079222C20227461736B223A202273686F702E7461736B732E6E6F7465222C20226964223A202238643230376433302D343035372D346236662D616137352D316138333935303738386436222C2022736861646F77223A206E756C6C2C2022657461223A2022323032372D30312D30395431353A31343A30332E3633313833372D30363A3030222C202265787069726573223A206E756C6C2C202267726F7570223A206E756C6C2C202267726F75705F696E646578223A206E756C6C2C202272657472696573223A20302C202274696D656C696D6974223A205B6E756C6C2C206E756C6C5D2C2022726F6F745F6964223A202238643230376433302D343035372D346236662D616137352D316138333935303738386436222C2022706172656E745F6964223A206E756C6C2C20226172677372657072223A20225B2763616C6C2077697468206120636F756E74646F776E275D222C20226B776172677372657072223A20227B7D222C20226F726967696E223A202267656E333235373740766D222C202269676E6F72655F726573756C74223A2066616C73652C20227265706C616365645F7461736B5F6E657374696E67223A20302C20227374616D7065645F68656164657273223A206E756C6C2C20227374616D7073223A207B7D7D2C2022636F7272656C6174696F6E5F6964223A202238643230376433302D343035372D346236662D616137352D316138333935303738386436222C20227265706C795F746F223A202266343532393334302D343535362D333362372D616430322D643061643439303835336233222C2022636F6E74656E745F74797065223A20226170706C69636174696F6E2F6A736F6E222C2022636F6E74656E745F656E636F64696E67223A20227574662D38222C2022717565756573223A205B7B226E616D65223A20226167656E6379222C202265786368616E6765223A207B226E616D65223A20226167656E6379222C202274797065223A2022646972656374222C2022617267756D656E7473223A206E756C6C2C202264757261626C65223A20747275652C202270617373697665223A2066616C73652C20226175746F5F64656C657465223A2066616C73652C202264656C69766572795F6D6F6465223A206E756C6C2C20226E6F5F6465636C617265223A2066616C73657D2C2022726F7574696E675F6B6579223A20226167656E6379222C202271756575655F617267756D656E7473223A206E756C6C2C202262696E64696E675F617267756D656E7473223A206E756C6C2C2022636F6E73756D65725F617267756D656E7473223A206E756C6C2C202264757261626C65223A20747275652C20226578636C7573697665223A2066616C73652C20226175746F5F64656C657465223A2066616C73652C20226E6F5F61636B223A2066616C73652C2022616C696173223A206E756C6C2C202262696E64696E6773223A205B5D2C20226E6F5F6465636C617265223A206E756C6C2C202265787069726573223A206E756C6C2C20226D6573736167655F74746C223A206E756C6C2C20226D61785F6C656E677468223A206E756C6C2C20226D61785F6C656E6774685F6279746573223A206E756C6C2C20226D61785F7072696F72697479223A206E756C6C7D5D2C202265786368616E676573223A205B5D7DC0',NULL,'2027-01-09T21:13:43.632835Z',1,'{"subject":"shop.tasks.note"}',NULL,NULL);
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
CREATE TABLE bothends_parked_seq (
    one integer primary key check (one = 1),
    last_value integer not null
) strict;
INSERT INTO "bothends_parked_seq" VALUES(1,1);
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
INSERT INTO "bothends_relay_progress" VALUES(1,1,-1,5,5,1799529219.1129983);
INSERT INTO "bothends_relay_progress" VALUES(2,1,-1,6,1,1799529219.250998);
INSERT INTO "bothends_relay_progress" VALUES(3,1,-1,8,2,1799529219.2590044);
INSERT INTO "bothends_relay_progress" VALUES(4,1,-1,9,1,1799529219.2919955);
INSERT INTO "bothends_relay_progress" VALUES(5,1,-1,10,1,1799529219.3109856);
INSERT INTO "bothends_relay_progress" VALUES(6,1,-1,11,1,1799529219.3220093);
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
INSERT INTO "bothends_sagas" VALUES(3,X'726F6D65','e5515ddb-c269-51ad-bcf2-75d15f81c149',X'83A8696E7374616E636583A57374616765A772756E6E696E67A5737461746583A474797065A57374617465A776657273696F6E01A4626F6479C40E7B2273656174223A22313241227DA573746570739186A46E616D65AE736561742E726573657276652331A7636F6D6D616E6486A474797065AC736561742E72657365727665A776657273696F6E01A4626F6479C40F7B2274726970223A22726F6D65227DA5746F706963AC736561742E72657365727665A36B6579A4726F6D65AC636F6E74656E745F74797065B06170706C69636174696F6E2F6A736F6EA4756E646F86A474797065AC736561742E72656C65617365A776657273696F6E01A4626F6479C40F7B2274726970223A22726F6D65227DA5746F706963AC736561742E72656C65617365A36B6579A4726F6D65AC636F6E74656E745F74797065B06170706C69636174696F6E2F6A736F6EA6737461747573A4646F6E65A773696E63655F73CB0000000000000000A56475655F73CB40F5180000000000AE636F7272656C6174696F6E5F6964D92430316132666334632D623065362D373034662D383764392D386438326332616163316338A874696D656C696E659285A461745F73CB0000000000000000A477686174AB747269702E626F6F6B6564AA6D6573736167655F6964D92430316132666334632D623065362D373034662D383764392D386438326332616163316338A57068617365AC736561742E72657365727665A473656E7491AC736561742E7265736572766585A461745F73CB3FC3F89A00000000A477686174BD736561742E7265736572766523313A20736561742E7265736572766564AA6D6573736167655F6964D92430316132666334632D633438342D373361642D613435322D326163303666613434303030A57068617365A772756E6E696E67A7656D697474656491AD7469636B65742E697373756564',1,1799529219.1249876,'running','running',NULL,1799529219.1249876,'idle',NULL);
INSERT INTO "bothends_sagas" VALUES(3,X'6F736C6F','62303df5-aba2-5233-9fe4-ee6ecefff11b',X'83A8696E7374616E636583A57374616765A772756E6E696E67A5737461746583A474797065A57374617465A776657273696F6E01A4626F6479C40E7B2273656174223A22313241227DA573746570739186A46E616D65AE736561742E726573657276652331A7636F6D6D616E6486A474797065AC736561742E72657365727665A776657273696F6E01A4626F6479C40F7B2274726970223A226F736C6F227DA5746F706963AC736561742E72657365727665A36B6579A46F736C6FAC636F6E74656E745F74797065B06170706C69636174696F6E2F6A736F6EA4756E646F86A474797065AC736561742E72656C65617365A776657273696F6E01A4626F6479C40F7B2274726970223A226F736C6F227DA5746F706963AC736561742E72656C65617365A36B6579A46F736C6FAC636F6E74656E745F74797065B06170706C69636174696F6E2F6A736F6EA6737461747573A4646F6E65A773696E63655F73CB0000000000000000A56475655F73CB40F5180000000000AE636F7272656C6174696F6E5F6964D92430316132666334632D623132342D373137392D623836372D323938656364356233323438A874696D656C696E659285A461745F73CB0000000000000000A477686174AB747269702E626F6F6B6564AA6D6573736167655F6964D92430316132666334632D623132342D373137392D623836372D323938656364356233323438A57068617365AC736561742E72657365727665A473656E7491AC736561742E7265736572766585A461745F73CB3FC395B800000000A477686174BD736561742E7265736572766523313A20736561742E7265736572766564AA6D6573736167655F6964D92430316132666334632D633463322D373362652D616433332D326337356332376364303364A57068617365A772756E6E696E67A7656D697474656491AD7469636B65742E697373756564',1,1799529219.1459894,'running','running',NULL,1799529219.1459894,'idle',NULL);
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
INSERT INTO "bothends_tasks" VALUES('01a2fc4c-b35a-7082-98b2-d3acd53e4808','shop','shop.tasks.default','shop.tasks.default','{"task": "shop.tasks.invoice", "args": ["task that has ended"], "kwargs": {}, "priority": 0, "run_after": null, "enqueued_at": "2027-01-09T21:13:34.816582+00:00"}','ended','{"status": "succeeded", "failures": 0, "history": [], "run": {"worker": "vm:32495", "began": "2027-01-09T21:13:39.399894+00:00"}, "finished_at": "2027-01-09T21:13:39.401076+00:00", "value": "TASK THAT HAS ENDED"}',NULL,1799529214.8160191,604800.0,1800134019.4069817);
INSERT INTO "bothends_tasks" VALUES('01a2fc4c-d5a1-7163-bac6-1f501ab549c9','shop','shop.tasks.default','shop.tasks.default','{"task": "shop.tasks.invoice", "args": ["task in the outbox"], "kwargs": {}, "priority": 0, "run_after": null, "enqueued_at": "2027-01-09T21:13:43.590463+00:00"}','open',NULL,NULL,1799529223.5899806,604800.0,1799550823.5899806);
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
INSERT INTO "bothends_timers" VALUES('shop','unpaid',1799529224.3899818,NULL,0,NULL,0,'01a2fc4c-d4c6-72d7-bb42-fab9c8249f48','trip.cancelled','trips',X'6F736C6F',X'7B2274726970223A226F736C6F227D','application/json','2027-01-09T21:13:43.366046Z',1,NULL,NULL);
CREATE TABLE "django_migrations" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "app" varchar(255) NOT NULL, "name" varchar(255) NOT NULL, "applied" datetime NOT NULL);
INSERT INTO "django_migrations" VALUES(1,'bothends','0001_tables','2027-01-09 21:13:28.448117');
INSERT INTO "django_migrations" VALUES(2,'bothends','0002_permissions','2027-01-09 21:13:28.468942');
INSERT INTO "django_migrations" VALUES(3,'bothends','0003_verification','2027-01-09 21:13:28.487323');
INSERT INTO "django_migrations" VALUES(4,'bothends','0004_workers','2027-01-09 21:13:28.504188');
INSERT INTO "django_migrations" VALUES(5,'bothends','0005_tasks','2027-01-09 21:13:28.526308');
INSERT INTO "django_migrations" VALUES(6,'bothends','0006_flow','2027-01-09 21:13:28.547942');
INSERT INTO "django_migrations" VALUES(7,'bothends','0007_sagas','2027-01-09 21:13:28.563963');
CREATE TABLE "shop_effect" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "name" varchar(200) NOT NULL, "at" datetime NOT NULL);
INSERT INTO "shop_effect" VALUES(1,'reserved rome','2027-01-09 21:13:39.202231');
INSERT INTO "shop_effect" VALUES(2,'reserved oslo','2027-01-09 21:13:39.265812');
INSERT INTO "shop_effect" VALUES(3,'call that has ended','2027-01-09 21:13:39.268066');
INSERT INTO "shop_effect" VALUES(4,'option on 12A for rome','2027-01-09 21:13:39.335833');
INSERT INTO "shop_effect" VALUES(5,'option on 12A for oslo','2027-01-09 21:13:39.359961');
INSERT INTO "shop_effect" VALUES(6,'task that has ended','2027-01-09 21:13:39.400816');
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
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('django_migrations',7);
INSERT INTO "sqlite_sequence" VALUES('bothends_outbox',14);
INSERT INTO "sqlite_sequence" VALUES('bothends_relays',1);
INSERT INTO "sqlite_sequence" VALUES('bothends_consumers',5);
INSERT INTO "sqlite_sequence" VALUES('bothends_relay_progress',6);
INSERT INTO "sqlite_sequence" VALUES('bothends_runs',9);
INSERT INTO "sqlite_sequence" VALUES('shop_effect',6);
INSERT INTO "sqlite_sequence" VALUES('bothends_dead_letters',1);
COMMIT;
