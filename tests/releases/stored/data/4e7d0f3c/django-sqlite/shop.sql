PRAGMA journal_mode = wal;
PRAGMA application_id = 0;
PRAGMA user_version = 0;
BEGIN TRANSACTION;
CREATE TABLE "auth_group" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "name" varchar(150) NOT NULL UNIQUE);
INSERT INTO "auth_group" VALUES(1,'operators');
CREATE TABLE "auth_group_permissions" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "group_id" integer NOT NULL REFERENCES "auth_group" ("id") DEFERRABLE INITIALLY DEFERRED, "permission_id" integer NOT NULL REFERENCES "auth_permission" ("id") DEFERRABLE INITIALLY DEFERRED);
INSERT INTO "auth_group_permissions" VALUES(1,1,17);
INSERT INTO "auth_group_permissions" VALUES(2,1,18);
CREATE TABLE "auth_permission" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "content_type_id" integer NOT NULL REFERENCES "django_content_type" ("id") DEFERRABLE INITIALLY DEFERRED, "codename" varchar(100) NOT NULL, "name" varchar(255) NOT NULL);
INSERT INTO "auth_permission" VALUES(1,2,'add_permission','Can add permission');
INSERT INTO "auth_permission" VALUES(2,2,'change_permission','Can change permission');
INSERT INTO "auth_permission" VALUES(3,2,'delete_permission','Can delete permission');
INSERT INTO "auth_permission" VALUES(4,2,'view_permission','Can view permission');
INSERT INTO "auth_permission" VALUES(5,1,'add_group','Can add group');
INSERT INTO "auth_permission" VALUES(6,1,'change_group','Can change group');
INSERT INTO "auth_permission" VALUES(7,1,'delete_group','Can delete group');
INSERT INTO "auth_permission" VALUES(8,1,'view_group','Can view group');
INSERT INTO "auth_permission" VALUES(9,3,'add_user','Can add user');
INSERT INTO "auth_permission" VALUES(10,3,'change_user','Can change user');
INSERT INTO "auth_permission" VALUES(11,3,'delete_user','Can delete user');
INSERT INTO "auth_permission" VALUES(12,3,'view_user','Can view user');
INSERT INTO "auth_permission" VALUES(13,4,'add_contenttype','Can add content type');
INSERT INTO "auth_permission" VALUES(14,4,'change_contenttype','Can change content type');
INSERT INTO "auth_permission" VALUES(15,4,'delete_contenttype','Can delete content type');
INSERT INTO "auth_permission" VALUES(16,4,'view_contenttype','Can view content type');
INSERT INTO "auth_permission" VALUES(17,5,'view_dashboard','Can see the dashboard, with the bodies of messages');
INSERT INTO "auth_permission" VALUES(18,5,'operate_dashboard','Can see the dashboard, and redrive, edit, discard and pause');
CREATE TABLE "auth_user" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "password" varchar(128) NOT NULL, "last_login" datetime NULL, "is_superuser" bool NOT NULL, "username" varchar(150) NOT NULL UNIQUE, "last_name" varchar(150) NOT NULL, "email" varchar(254) NOT NULL, "is_staff" bool NOT NULL, "is_active" bool NOT NULL, "date_joined" datetime NOT NULL, "first_name" varchar(150) NOT NULL);
CREATE TABLE "auth_user_groups" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "user_id" integer NOT NULL REFERENCES "auth_user" ("id") DEFERRABLE INITIALLY DEFERRED, "group_id" integer NOT NULL REFERENCES "auth_group" ("id") DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE "auth_user_user_permissions" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "user_id" integer NOT NULL REFERENCES "auth_user" ("id") DEFERRABLE INITIALLY DEFERRED, "permission_id" integer NOT NULL REFERENCES "auth_permission" ("id") DEFERRABLE INITIALLY DEFERRED);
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
INSERT INTO "bothends_blocked_keys" VALUES(1,'depot.parcels',1,X'62','retrying',1799527273.016278,1799527272244983,NULL,'depot-1/4026531836:7945:16774',1799527271.5339825,NULL,NULL);
INSERT INTO "bothends_blocked_keys" VALUES(2,'depot.tasks.default',0,X'30316132666332662D306334622D373231372D383564312D613733386234346530623465','retrying',1799527273.0302501,1799527272248001,NULL,'depot-1/4026531836:7945:16774',1799527271.5279877,NULL,NULL);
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
INSERT INTO "bothends_consumer_hours" VALUES(1,499868,7,0,0);
INSERT INTO "bothends_consumer_hours" VALUES(2,499868,5,0,0);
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
INSERT INTO "bothends_consumers" VALUES(1,'depot.shelves','depot.shelves','[]','14e36abc745394b8/9987169','depot','team-depot',1799527271.4739947,'earliest','["depot.parcels"]','df14678c2f764bd4b9a1188a50b20b7b','{"depot.parcels": "02acc2a851bb487ebc66d80c6a4d0f0e"}',0,0,1799527273.0590196,2,0.0);
INSERT INTO "bothends_consumers" VALUES(2,'depot.tasks.default','depot.tasks.default','[]','14e36abc745394b8/9987169','depot','team-depot',1799527271.4809954,'earliest','["depot.tasks-high.default", "depot.tasks.default", "depot.tasks-low.default"]','df14678c2f764bd4b9a1188a50b20b7b','{"depot.tasks-low.default": "3d753cc4571242b3abd62e2151ada0b8", "depot.tasks.default": "972e66596429447092ecd18235831889", "depot.tasks-high.default": "bbb6887ed9034ff091e16bf641f6967c"}',0,0,1799527271.9100013,1,0.0);
CREATE TABLE bothends_dead_counts (
    id integer primary key,
    hour integer not null,
    consumer integer not null,
    fingerprint text not null,
    letters integer not null,
    unique (hour, consumer, fingerprint)
) strict;
INSERT INTO "bothends_dead_counts" VALUES(1,0,2,'9f671cbbacbc917e',1);
INSERT INTO "bothends_dead_counts" VALUES(2,499868,2,'9f671cbbacbc917e',1);
INSERT INTO "bothends_dead_counts" VALUES(3,0,1,'841f0c5705143e75',1);
INSERT INTO "bothends_dead_counts" VALUES(4,499868,1,'841f0c5705143e75',1);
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
INSERT INTO "bothends_dead_letters" VALUES(1,2,'team-depot','open','permanent','9f671cbbacbc917e','Permanent: never','depot','01a2fc2f-0c4b-7217-85d1-a738cffb2d6e','django.task',X'F2CA880184033F63BF9762D3FB135DA4AC3575C7954A9F83D877D6DBC4DB4119',NULL,'depot.tasks.default','972e66596429447092ecd18235831889',0,1,1799527271501,0,X'30316132666332662D306334622D373231372D383564312D613733386366666232643665',NULL,1,X'7B227461736B223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C222C2261726773223A5B22646561642D32225D2C226B7761726773223A7B226B6579223A22646561642D32227D2C226172675F6E616D6573223A5B226E616D65225D2C227072696F72697479223A302C2269735F6173796E63223A66616C73652C226861735F726573756C74223A66616C73657D',X'9892AE63655F7370656376657273696F6EC403312E3092A563655F6964C42430316132666332662D306334622D373231372D383564312D61373338636666623264366592A963655F736F75726365C4056465706F7492A763655F74797065C40B646A616E676F2E7461736B92A763655F74696D65C41B323032372D30312D30395432303A34313A31312E3439393637395A92AE63655F6461746176657273696F6EC4013192AC636F6E74656E742D74797065C4106170706C69636174696F6E2F6A736F6E92AA63655F7375626A656374C42774657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C',1,0,0,'[{"at": "2027-01-09T20:41:11.522Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/django/tasks/base.py\", line 134, in call\n    return self.func(*args, **kwargs)\n  File \"/opt/bothends/tests/releases/stored/depot/tasks.py\", line 15, in label\n    app.write(key, name)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 68, in write\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]',1799527271.5240047,1799527271.5240047);
INSERT INTO "bothends_dead_letters" VALUES(2,1,'team-depot','open','permanent','841f0c5705143e75','Permanent: never','depot','01a2fc2f-0c49-7357-be7d-3a6c63cbeff2','depot.parcel',X'FF39754D9C652B701D49975CBD3B27D6595B5C8F58ABBA2020DBDD66D2915F1E',NULL,'depot.parcels','02acc2a851bb487ebc66d80c6a4d0f0e',1,3,1799527271501,1,X'63',X'63',5,X'7B226B6579223A2263222C226E616D65223A22646561642D31227D',X'9892AE63655F7370656376657273696F6EC403312E3092A563655F6964C42430316132666332662D306334392D373335372D626537642D33613663363363626566663292A963655F736F75726365C4056465706F7492A763655F74797065C40C6465706F742E70617263656C92A763655F74696D65C41B323032372D30312D30395432303A34313A31312E3439373838355A92AE63655F6461746176657273696F6EC4013192AC636F6E74656E742D74797065C4106170706C69636174696F6E2F6A736F6E92AF63655F706172746974696F6E6B6579C40163',1,0,0,'[{"at": "2027-01-09T20:41:11.533Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 68, in write\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]',1799527271.5339825,1799527271.5339825);
CREATE TABLE bothends_delayed (
    seq integer primary key,
    lane integer not null,
    id text not null, source text not null, type text not null, topic text not null, key blob, body blob,
    content_type text, time text not null, version integer not null, attributes text, headers blob,
    deliver_at real not null
) strict;
INSERT INTO "bothends_delayed" VALUES(8,8,'01a2fc2f-0c4b-7217-85d1-a738f2863e09','depot','django.task','depot.tasks.default',NULL,X'7B227461736B223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C222C2261726773223A5B2264656C617965642D31225D2C226B7761726773223A7B226B6579223A2264656C617965642D31227D2C226172675F6E616D6573223A5B226E616D65225D2C227072696F72697479223A302C2269735F6173796E63223A66616C73652C226861735F726573756C74223A66616C73657D','application/json','2027-01-09T20:41:11.499848Z',1,'{"subject":"tests.releases.stored.depot.tasks.label"}',NULL,4909927271.4997921);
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
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2f-0c48-735c-bc48-6f78852b0b32','p',X'8750FF657001928523459A91A158C6626EE4164493168EB8D650EE3C0E3EC015',1799527271.5120151,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2f-0c49-7357-be7d-3a6c1768a866','k',X'CCB82096C0D08415D1776142CD7E627A4FF3775137E51470CF7FA7197AEC906C',1799527271.5339825,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2f-0c49-7357-be7d-3a6c3c336c03','k',X'E50655CB233FC0B0EB693D0667C933DF73BA7305D8898A7F438EF8425413112E',1799527271.5339825,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2f-0c49-7357-be7d-3a6c63cbeff2','d',X'FF39754D9C652B701D49975CBD3B27D6595B5C8F58ABBA2020DBDD66D2915F1E',1799527271.5339825,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(1,'depot','01a2fc2f-0f42-71e0-a668-38e18e57b3b7','p',X'06381D229DB50714C8E2846B8734E809A21C3A45D8F83F3944BAE3E7E614835E',1799527272.2700074,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(2,'depot','01a2fc2f-0c4a-714f-ba22-e02d916e4c27','p',X'462F81F8ED0D971E277A656FA82FBE5EB7B58A2589CCA841DAF0A9077375ECE3',1799527271.5100036,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(2,'depot','01a2fc2f-0c4b-7217-85d1-a738b44e0b4e','k',X'58F80105E5F16CEB32B6FC047E4F136389FE813523DA9E5926B696FDEACDEF6D',1799527271.5279877,NULL,NULL,NULL);
INSERT INTO "bothends_inbox" VALUES(2,'depot','01a2fc2f-0c4b-7217-85d1-a738cffb2d6e','d',X'F2CA880184033F63BF9762D3FB135DA4AC3575C7954A9F83D877D6DBC4DB4119',1799527271.5240047,NULL,NULL,NULL);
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
INSERT INTO "bothends_kept" VALUES(1,'depot','depot.parcels',1799527271.5050147,4,629,1,1,X'7B226465706F742E70617263656C223A5B2230316132666332662D306334382D373335632D626334382D366637383835326230623332222C2230316132666332662D306334392D373335372D626537642D336136633137363861383636222C2230316132666332662D306334392D373335372D626537642D336136633363333336633033222C2230316132666332662D306334392D373335372D626537642D336136633633636265666632225D7D',X'949E000100C42430316132666332662D306334382D373335632D626334382D366637383835326230623332A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40161C41B7B226B6579223A2261222C226E616D65223A22646F6E652D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31312E3439363935365A01C0C09E000200C42430316132666332662D306334392D373335372D626537642D336136633137363861383636A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40162C41D7B226B6579223A2262222C226E616D65223A227061726B65642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31312E3439373433305A01C0C09E000300C42430316132666332662D306334392D373335372D626537642D336136633363333336633033A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40162C41D7B226B6579223A2262222C226E616D65223A22626568696E642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31312E3439373733315A01C0C09E000400C42430316132666332662D306334392D373335372D626537642D336136633633636265666632A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40163C41B7B226B6579223A2263222C226E616D65223A22646561642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31312E3439373838355A01C0C0');
INSERT INTO "bothends_kept" VALUES(2,'depot','depot.tasks.default',1799527271.5050147,3,1055,1,1,X'7B22646A616E676F2E7461736B223A5B2230316132666332662D306334612D373134662D626132322D653032643931366534633237222C2230316132666332662D306334622D373231372D383564312D613733386234346530623465222C2230316132666332662D306334622D373231372D383564312D613733386366666232643665225D7D',X'939E000500C42430316132666332662D306334612D373134662D626132322D653032643931366534633237A56465706F74AB646A616E676F2E7461736BB36465706F742E7461736B732E64656661756C74C0C4A47B227461736B223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C222C2261726773223A5B22646F6E652D32225D2C226B7761726773223A7B226B6579223A22646F6E652D32227D2C226172675F6E616D6573223A5B226E616D65225D2C227072696F72697479223A302C2269735F6173796E63223A66616C73652C226861735F726573756C74223A66616C73657DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31312E3439383734345A01D9357B227375626A656374223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C227DC09E000600C42430316132666332662D306334622D373231372D383564312D613733386234346530623465A56465706F74AB646A616E676F2E7461736BB36465706F742E7461736B732E64656661756C74C0C4A87B227461736B223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C222C2261726773223A5B227061726B65642D32225D2C226B7761726773223A7B226B6579223A227061726B65642D32227D2C226172675F6E616D6573223A5B226E616D65225D2C227072696F72697479223A302C2269735F6173796E63223A66616C73652C226861735F726573756C74223A66616C73657DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31312E3439393131345A01D9357B227375626A656374223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C227DC09E000700C42430316132666332662D306334622D373231372D383564312D613733386366666232643665A56465706F74AB646A616E676F2E7461736BB36465706F742E7461736B732E64656661756C74C0C4A47B227461736B223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C222C2261726773223A5B22646561642D32225D2C226B7761726773223A7B226B6579223A22646561642D32227D2C226172675F6E616D6573223A5B226E616D65225D2C227072696F72697479223A302C2269735F6173796E63223A66616C73652C226861735F726573756C74223A66616C73657DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31312E3439393637395A01D9357B227375626A656374223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C227DC0');
INSERT INTO "bothends_kept" VALUES(3,'depot','depot.parcels',1799527272.0859811,2,313,2,1,X'7B226465706F742E70617263656C223A5B2230316132666332662D306539332D373337342D393634322D396462303231363964313231222C2230316132666332662D306539332D373337342D393634322D396462306464386262303965225D7D',X'929E000B00C42430316132666332662D306539332D373337342D393634322D396462303231363964313231A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40164C41B7B226B6579223A2264222C226E616D65223A226C6F73742D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31322E3038333234315A01C0C09E000C00C42430316132666332662D306539332D373337342D393634322D396462306464386262303965A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40165C41B7B226B6579223A2265222C226E616D65223A226C6F73742D32227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31322E3038333631375A01C0C0');
INSERT INTO "bothends_kept" VALUES(4,'depot','depot.parcels',1799527272.262001,1,163,3,1,X'7B226465706F742E70617263656C223A5B2230316132666332662D306634322D373165302D613636382D333865313865353762336237225D7D',X'919E000E00C42430316132666332662D306634322D373165302D613636382D333865313865353762336237A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40165C4217B226B6579223A2265222C226E616D65223A226F76657274616B696E672D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31322E3235383737355A01C0C0');
INSERT INTO "bothends_kept" VALUES(5,'depot','depot.parcels',1799527273.1639876,2,317,4,1,X'7B226465706F742E70617263656C223A5B2230316132666332662D313263612D373332632D396264312D396532656630383734343666222C2230316132666332662D313263612D373332632D396264312D396532656635663735643165225D7D',X'929E001000C42430316132666332662D313263612D373332632D396264312D396532656630383734343666A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40161C41D7B226B6579223A2261222C226E616D65223A22756E726561642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31332E3136323632345A01C0C09E001100C42430316132666332662D313263612D373332632D396264312D396532656635663735643165A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40162C41D7B226B6579223A2262222C226E616D65223A22756E726561642D32227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31332E3136323836365A01C0C0');
INSERT INTO "bothends_kept" VALUES(6,'depot','depot.tasks.default',1799527273.1639876,1,355,2,1,X'7B22646A616E676F2E7461736B223A5B2230316132666332662D313263622D373030372D396163662D653065346331616134343137225D7D',X'919E001200C42430316132666332662D313263622D373030372D396163662D653065346331616134343137A56465706F74AB646A616E676F2E7461736BB36465706F742E7461736B732E64656661756C74C0C4A87B227461736B223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C222C2261726773223A5B22756E726561642D33225D2C226B7761726773223A7B226B6579223A22756E726561642D33227D2C226172675F6E616D6573223A5B226E616D65225D2C227072696F72697479223A302C2269735F6173796E63223A66616C73652C226861735F726573756C74223A66616C73657DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31332E3136333133385A01D9357B227375626A656374223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C227DC0');
INSERT INTO "bothends_kept" VALUES(7,'depot','depot.parcels',1799527273.3050048,1,161,NULL,0,X'7B226465706F742E70617263656C223A5B2230316132666332662D313335372D373339352D623237302D353362653961343764343466225D7D',X'919E001500C42430316132666332662D313335372D373339352D623237302D353362653961343764343466A56465706F74AC6465706F742E70617263656CAD6465706F742E70617263656C73C40161C41F7B226B6579223A2261222C226E616D65223A22756E6C69737465642D31227DB06170706C69636174696F6E2F6A736F6EC41B323032372D30312D30395432303A34313A31332E3330333338375A01C0C0');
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
INSERT INTO "bothends_kept_topics" VALUES('depot','depot.parcels','3fd670c7203b4dbc',1799527271.5050147,4,4,1799527273.2119858,1799527273.2119858,0);
INSERT INTO "bothends_kept_topics" VALUES('depot','depot.tasks.default','ba400d9da69c440a',1799527271.5050147,2,2,1799527273.2119858,1799527273.2119858,0);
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
INSERT INTO "bothends_manifests" VALUES(3,1,2,2,1799527272.0859811,2,1,X'5B5B313739393532373237322E303835393831312C7B226465706F742E70617263656C223A5B2230316132666332662D306539332D373337342D393634322D396462303231363964313231222C2230316132666332662D306539332D373337342D393634322D396462306464386262303965225D7D5D5D');
CREATE TABLE bothends_meta (
    name text primary key,
    value text not null
) strict;
INSERT INTO "bothends_meta" VALUES('schema_version','14');
INSERT INTO "bothends_meta" VALUES('oldest_code','1');
INSERT INTO "bothends_meta" VALUES('id','14e36abc745394b8');
INSERT INTO "bothends_meta" VALUES('answers:1:depot.parcels','1799527271.4750006 [{"depot.parcel": ["declare.<locals>.shelve", 1799527271.4750006, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('added:1:depot.parcel','1799527271.4760065');
INSERT INTO "bothends_meta" VALUES('handler:1:depot.parcel declare.<locals>.shelve','1799527272.2300158');
INSERT INTO "bothends_meta" VALUES('handles:1:depot-1 (0d7180), process 7945','1799527273.0599852 [["depot.parcel"], true, 1799527271.4770124]');
INSERT INTO "bothends_meta" VALUES('start:1:efa4a81386124a7e9417d6c19fdcb7af','1799527271.4770124');
INSERT INTO "bothends_meta" VALUES('address:1:14e36abc745394b8/9987169 sqlite:///shop.db','1799527272.2339988');
INSERT INTO "bothends_meta" VALUES('cluster','sqlite');
INSERT INTO "bothends_meta" VALUES('answers:2:depot.tasks-high.default','1799527271.4820013 [{"django.task": ["Backend._handler.<locals>.run_task", 1799527271.4809954, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('answers:2:depot.tasks-low.default','1799527271.4820013 [{"django.task": ["Backend._handler.<locals>.run_task", 1799527271.4809954, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('answers:2:depot.tasks.default','1799527271.4820013 [{"django.task": ["Backend._handler.<locals>.run_task", 1799527271.4809954, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO "bothends_meta" VALUES('added:2:django.task','1799527271.4820013');
INSERT INTO "bothends_meta" VALUES('handler:2:django.task Backend._handler.<locals>.run_task','1799527272.2360106');
INSERT INTO "bothends_meta" VALUES('handles:2:depot-1 (0d7180), process 7945','1799527273.0590196 [["django.task"], true, 1799527271.4820013]');
INSERT INTO "bothends_meta" VALUES('bands:2:depot-1 (0d7180), process 7945','1799527272.2370162');
INSERT INTO "bothends_meta" VALUES('start:2:6fbec6b107504bcb99992d1f6d2cffb4','1799527271.4840128');
INSERT INTO "bothends_meta" VALUES('address:2:14e36abc745394b8/9987169 sqlite:///shop.db','1799527272.2389877');
INSERT INTO "bothends_meta" VALUES('broker','embedded:df14678c2f764bd4b9a1188a50b20b7b');
INSERT INTO "bothends_meta" VALUES('publish depot','{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO "bothends_meta" VALUES('keep:depot','[315360000.0, true, 0.0, 1799527273.300016]');
INSERT INTO "bothends_meta" VALUES('reads:2:depot.tasks-high.default','1799527271.4949966 [false, 1799527271.4939907, -1.0]');
INSERT INTO "bothends_meta" VALUES('reads:2:depot.tasks-low.default','1799527271.4949966 [false, 1799527271.4949965, -1.0]');
INSERT INTO "bothends_meta" VALUES('reads:2:depot.tasks.default','1799527271.4949966 [false, 1799527271.4949965, -1.0]');
INSERT INTO "bothends_meta" VALUES('reads:1:depot.parcels','1799527271.5040088 [false, 1799527271.5040088, -1.0]');
INSERT INTO "bothends_meta" VALUES('notice:9f671cbbacbc917e','1799527271.5310051 []');
INSERT INTO "bothends_meta" VALUES('received:1:depot.parcel','1799527273.0599852');
INSERT INTO "bothends_meta" VALUES('received:2:django.task','1799527273.0580137');
INSERT INTO "bothends_meta" VALUES('start:1:27cb0be7dd1e4a1c9ac9a8fd1232ef67','1799527272.2329929');
INSERT INTO "bothends_meta" VALUES('start:2:ea649864edae4ec1bc2fb7f5b812a728','1799527272.2379818');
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
INSERT INTO "bothends_outbox" VALUES(22,10,'01a2fc2f-1393-725f-b1ee-f1c56f498994','depot','depot.parcel','depot.parcels',X'61',X'7B226B6579223A2261222C226E616D65223A2277616974696E672D31227D','application/json','2027-01-09T20:41:13.363586Z',1,NULL,NULL,NULL);
INSERT INTO "bothends_outbox" VALUES(23,62,'01a2fc2f-1393-725f-b1ee-f1c66d795af0','depot','depot.parcel','depot.parcels',X'62',X'7B226B6579223A2262222C226E616D65223A2277616974696E672D32227D','application/json','2027-01-09T20:41:13.363801Z',1,NULL,NULL,NULL);
INSERT INTO "bothends_outbox" VALUES(24,NULL,'01a2fc2f-1394-7097-86f0-fa7fa1f21fb0','depot','django.task','depot.tasks.default',NULL,X'7B227461736B223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C222C2261726773223A5B2277616974696E672D33225D2C226B7761726773223A7B226B6579223A2277616974696E672D33227D2C226172675F6E616D6573223A5B226E616D65225D2C227072696F72697479223A302C2269735F6173796E63223A66616C73652C226861735F726573756C74223A66616C73657D','application/json','2027-01-09T20:41:13.364104Z',1,'{"subject":"tests.releases.stored.depot.tasks.label"}',NULL,NULL);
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
INSERT INTO "bothends_parked" VALUES(2,'depot.tasks.default',0,X'30316132666332662D306334622D373231372D383564312D613733386234346530623465',2,'depot','01a2fc2f-0c4b-7217-85d1-a738b44e0b4e','django.task',X'58F80105E5F16CEB32B6FC047E4F136389FE813523DA9E5926B696FDEACDEF6D','972e66596429447092ecd18235831889',1,0,1799527271501,NULL,X'7B227461736B223A2274657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C222C2261726773223A5B227061726B65642D32225D2C226B7761726773223A7B226B6579223A227061726B65642D32227D2C226172675F6E616D6573223A5B226E616D65225D2C227072696F72697479223A302C2269735F6173796E63223A66616C73652C226861735F726573756C74223A66616C73657D',X'9892AE63655F7370656376657273696F6EC403312E3092A563655F6964C42430316132666332662D306334622D373231372D383564312D61373338623434653062346592A963655F736F75726365C4056465706F7492A763655F74797065C40B646A616E676F2E7461736B92A763655F74696D65C41B323032372D30312D30395432303A34313A31312E3439393131345A92AE63655F6461746176657273696F6EC4013192AC636F6E74656E742D74797065C4106170706C69636174696F6E2F6A736F6E92AA63655F7375626A656374C42774657374732E72656C65617365732E73746F7265642E6465706F742E7461736B732E6C6162656C',3,0,0,NULL,'handler_error','RuntimeError: not now','[{"at": "2027-01-09T20:41:11.527Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/django/tasks/base.py\", line 134, in call\n    return self.func(*args, **kwargs)\n  File \"/opt/bothends/tests/releases/stored/depot/tasks.py\", line 15, in label\n    app.write(key, name)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:12.253Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/django/tasks/base.py\", line 134, in call\n    return self.func(*args, **kwargs)\n  File \"/opt/bothends/tests/releases/stored/depot/tasks.py\", line 15, in label\n    app.write(key, name)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:12.750Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/django/tasks/base.py\", line 134, in call\n    return self.func(*args, **kwargs)\n  File \"/opt/bothends/tests/releases/stored/depot/tasks.py\", line 15, in label\n    app.write(key, name)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n", "reason": "handler_error", "fingerprint": "52a5466cf9e2917e"}]',1799527271.5289936);
INSERT INTO "bothends_parked" VALUES(1,'depot.parcels',1,X'62',3,'depot','01a2fc2f-0c49-7357-be7d-3a6c1768a866','depot.parcel',X'CCB82096C0D08415D1776142CD7E627A4FF3775137E51470CF7FA7197AEC906C','02acc2a851bb487ebc66d80c6a4d0f0e',1,1,1799527271501,X'62',X'7B226B6579223A2262222C226E616D65223A227061726B65642D31227D',X'9892AE63655F7370656376657273696F6EC403312E3092A563655F6964C42430316132666332662D306334392D373335372D626537642D33613663313736386138363692A963655F736F75726365C4056465706F7492A763655F74797065C40C6465706F742E70617263656C92A763655F74696D65C41B323032372D30312D30395432303A34313A31312E3439373433305A92AE63655F6461746176657273696F6EC4013192AC636F6E74656E742D74797065C4106170706C69636174696F6E2F6A736F6E92AF63655F706172746974696F6E6B6579C40162',3,0,0,NULL,'handler_error','RuntimeError: not now','[{"at": "2027-01-09T20:41:11.532Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:12.267Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:12.745Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n", "reason": "handler_error", "fingerprint": "8f558a11f10fdbc3"}]',1799527271.5339825);
INSERT INTO "bothends_parked" VALUES(1,'depot.parcels',1,X'62',4,'depot','01a2fc2f-0c49-7357-be7d-3a6c3c336c03','depot.parcel',X'E50655CB233FC0B0EB693D0667C933DF73BA7305D8898A7F438EF8425413112E','02acc2a851bb487ebc66d80c6a4d0f0e',1,2,1799527271501,X'62',X'7B226B6579223A2262222C226E616D65223A22626568696E642D31227D',X'9892AE63655F7370656376657273696F6EC403312E3092A563655F6964C42430316132666332662D306334392D373335372D626537642D33613663336333333663303392A963655F736F75726365C4056465706F7492A763655F74797065C40C6465706F742E70617263656C92A763655F74696D65C41B323032372D30312D30395432303A34313A31312E3439373733315A92AE63655F6461746176657273696F6EC4013192AC636F6E74656E742D74797065C4106170706C69636174696F6E2F6A736F6E92AF63655F706172746974696F6E6B6579C40162',0,0,0,NULL,'behind','','[]',1799527271.5339825);
CREATE TABLE bothends_parked_seq (
    one integer primary key check (one = 1),
    last_value integer not null
) strict;
INSERT INTO "bothends_parked_seq" VALUES(1,5);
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
INSERT INTO "bothends_relay_progress" VALUES(1,1,-1,8,7,1799527271.5089977);
INSERT INTO "bothends_relay_progress" VALUES(2,1,-1,10,2,1799527271.5489893);
INSERT INTO "bothends_relay_progress" VALUES(3,2,-1,12,2,1799527272.0859811);
INSERT INTO "bothends_relay_progress" VALUES(4,2,-1,13,1,1799527272.1330137);
INSERT INTO "bothends_relay_progress" VALUES(5,3,-1,14,1,1799527272.262001);
INSERT INTO "bothends_relay_progress" VALUES(6,3,-1,15,1,1799527272.2970038);
INSERT INTO "bothends_relay_progress" VALUES(7,4,-1,18,3,1799527273.1649935);
INSERT INTO "bothends_relay_progress" VALUES(8,4,-1,20,2,1799527273.2139974);
INSERT INTO "bothends_relay_progress" VALUES(9,5,-1,21,1,1799527273.3050048);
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
INSERT INTO "bothends_sources" VALUES(1,2,'depot.tasks.default','depot','ba400d9da69c440a','0cd8666848bf286d',1799527271.5050147,1,'[]',1799527271.5050147,1799527271.5050147,1799527271.5050147,0,0,1799527271.7909918,1799527272.2739906);
INSERT INTO "bothends_sources" VALUES(2,1,'depot.parcels','depot','3fd670c7203b4dbc','0cd8666848bf286d',1799527271.5050147,3,'[]',1799527271.5050147,1799527272.262001,1799527272.262001,0,0,1799527272.526011,1799527272.526011);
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
CREATE TABLE "django_content_type" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "app_label" varchar(100) NOT NULL, "model" varchar(100) NOT NULL);
INSERT INTO "django_content_type" VALUES(1,'auth','group');
INSERT INTO "django_content_type" VALUES(2,'auth','permission');
INSERT INTO "django_content_type" VALUES(3,'auth','user');
INSERT INTO "django_content_type" VALUES(4,'contenttypes','contenttype');
INSERT INTO "django_content_type" VALUES(5,'bothends','dashboard');
CREATE TABLE "django_migrations" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "app" varchar(255) NOT NULL, "name" varchar(255) NOT NULL, "applied" datetime NOT NULL);
INSERT INTO "django_migrations" VALUES(1,'contenttypes','0001_initial','2027-01-09 20:41:11.156242');
INSERT INTO "django_migrations" VALUES(2,'contenttypes','0002_remove_content_type_name','2027-01-09 20:41:11.159409');
INSERT INTO "django_migrations" VALUES(3,'auth','0001_initial','2027-01-09 20:41:11.165390');
INSERT INTO "django_migrations" VALUES(4,'auth','0002_alter_permission_name_max_length','2027-01-09 20:41:11.168799');
INSERT INTO "django_migrations" VALUES(5,'auth','0003_alter_user_email_max_length','2027-01-09 20:41:11.172394');
INSERT INTO "django_migrations" VALUES(6,'auth','0004_alter_user_username_opts','2027-01-09 20:41:11.174715');
INSERT INTO "django_migrations" VALUES(7,'auth','0005_alter_user_last_login_null','2027-01-09 20:41:11.178141');
INSERT INTO "django_migrations" VALUES(8,'auth','0006_require_contenttypes_0002','2027-01-09 20:41:11.178727');
INSERT INTO "django_migrations" VALUES(9,'auth','0007_alter_validators_add_error_messages','2027-01-09 20:41:11.180813');
INSERT INTO "django_migrations" VALUES(10,'auth','0008_alter_user_username_max_length','2027-01-09 20:41:11.184189');
INSERT INTO "django_migrations" VALUES(11,'auth','0009_alter_user_last_name_max_length','2027-01-09 20:41:11.187311');
INSERT INTO "django_migrations" VALUES(12,'auth','0010_alter_group_name_max_length','2027-01-09 20:41:11.190521');
INSERT INTO "django_migrations" VALUES(13,'auth','0011_update_proxy_permissions','2027-01-09 20:41:11.192661');
INSERT INTO "django_migrations" VALUES(14,'auth','0012_alter_user_first_name_max_length','2027-01-09 20:41:11.195962');
INSERT INTO "django_migrations" VALUES(15,'bothends','0001_tables','2027-01-09 20:41:11.212019');
INSERT INTO "django_migrations" VALUES(16,'bothends','0002_permissions','2027-01-09 20:41:11.212889');
INSERT INTO "django_migrations" VALUES(17,'bothends','0003_verification','2027-01-09 20:41:11.217211');
INSERT INTO "django_migrations" VALUES(18,'bothends','0004_workers','2027-01-09 20:41:11.221280');
INSERT INTO "django_migrations" VALUES(19,'bothends','0005_tasks','2027-01-09 20:41:11.227981');
INSERT INTO "django_migrations" VALUES(20,'bothends','0006_flow','2027-01-09 20:41:11.231950');
INSERT INTO "django_migrations" VALUES(21,'bothends','0007_sagas','2027-01-09 20:41:11.235925');
INSERT INTO "django_migrations" VALUES(22,'bothends','0008_call_outputs','2027-01-09 20:41:11.240391');
INSERT INTO "django_migrations" VALUES(23,'bothends','0009_celery_calls','2027-01-09 20:41:11.244442');
CREATE TABLE handled (n integer primary key, key text, name text);
INSERT INTO "handled" VALUES(1,'done-2','done-2');
INSERT INTO "handled" VALUES(2,'a','done-1');
INSERT INTO "handled" VALUES(3,'e','overtaking-1');
CREATE UNIQUE INDEX "django_content_type_app_label_model_76bd3d3b_uniq" ON "django_content_type" ("app_label", "model");
CREATE UNIQUE INDEX "auth_group_permissions_group_id_permission_id_0cd325b0_uniq" ON "auth_group_permissions" ("group_id", "permission_id");
CREATE INDEX "auth_group_permissions_group_id_b120cbf9" ON "auth_group_permissions" ("group_id");
CREATE INDEX "auth_group_permissions_permission_id_84c5c92e" ON "auth_group_permissions" ("permission_id");
CREATE UNIQUE INDEX "auth_user_groups_user_id_group_id_94350c0c_uniq" ON "auth_user_groups" ("user_id", "group_id");
CREATE INDEX "auth_user_groups_user_id_6a12ed8b" ON "auth_user_groups" ("user_id");
CREATE INDEX "auth_user_groups_group_id_97559544" ON "auth_user_groups" ("group_id");
CREATE UNIQUE INDEX "auth_user_user_permissions_user_id_permission_id_14a6b632_uniq" ON "auth_user_user_permissions" ("user_id", "permission_id");
CREATE INDEX "auth_user_user_permissions_user_id_a95ead1b" ON "auth_user_user_permissions" ("user_id");
CREATE INDEX "auth_user_user_permissions_permission_id_1fbb5f2c" ON "auth_user_user_permissions" ("permission_id");
CREATE UNIQUE INDEX "auth_permission_content_type_id_codename_01ab375a_uniq" ON "auth_permission" ("content_type_id", "codename");
CREATE INDEX "auth_permission_content_type_id_2f476e4b" ON "auth_permission" ("content_type_id");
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
INSERT INTO "sqlite_sequence" VALUES('django_migrations',23);
INSERT INTO "sqlite_sequence" VALUES('django_content_type',5);
INSERT INTO "sqlite_sequence" VALUES('auth_permission',18);
INSERT INTO "sqlite_sequence" VALUES('auth_group',1);
INSERT INTO "sqlite_sequence" VALUES('auth_user',0);
INSERT INTO "sqlite_sequence" VALUES('auth_group_permissions',2);
INSERT INTO "sqlite_sequence" VALUES('bothends_consumers',2);
INSERT INTO "sqlite_sequence" VALUES('bothends_relays',5);
INSERT INTO "sqlite_sequence" VALUES('bothends_outbox',24);
INSERT INTO "sqlite_sequence" VALUES('bothends_kept',7);
INSERT INTO "sqlite_sequence" VALUES('bothends_relay_progress',9);
INSERT INTO "sqlite_sequence" VALUES('bothends_runs',10);
INSERT INTO "sqlite_sequence" VALUES('bothends_dead_letters',2);
INSERT INTO "sqlite_sequence" VALUES('bothends_sources',2);
INSERT INTO "sqlite_sequence" VALUES('bothends_manifests',4);
COMMIT;
