pragma application_id = 0;
pragma user_version = 0;
BEGIN TRANSACTION;
CREATE TABLE bothends_group_members (
    group_name text not null,
    name text not null,
    token text not null,                     -- identifies the process that has the name now
    topics text not null,                    -- JSON array
    seen real not null,                      -- its last sign of life, in seconds of the boot clock
    primary key (group_name, name)
) strict, without rowid;
INSERT INTO "bothends_group_members" VALUES('shop.killed','member-0','old-process','["orders"]',173.499863442);
CREATE TABLE bothends_group_positions (
    group_name text not null,
    log text not null,                       -- id of the topic; it changes if the topic is created again
    number integer not null,                 -- of the partition
    topic text not null,
    position integer not null,               -- offset of the next record
    epoch integer not null default 0,        -- grows when the partition is taken; a member with an older epoch cannot store
    member text not null default '',         -- token of the reader; free if that is no live member's
    primary key (group_name, log, number)
) strict, without rowid;
INSERT INTO "bothends_group_positions" VALUES('shop.killed','log-of-orders',0,'orders',7,1,'old-process');
INSERT INTO "bothends_group_positions" VALUES('shop.killed','log-of-orders',1,'orders',0,1,'old-process');
INSERT INTO "bothends_group_positions" VALUES('shop.killed','log-of-orders',2,'orders',4611686018427387904,1,'old-process');
INSERT INTO "bothends_group_positions" VALUES('shop.stopped','log-of-refunds',0,'refunds',12,1,'old-process');
INSERT INTO "bothends_group_positions" VALUES('shop.stopped','log-of-refunds',1,'refunds',5,1,'old-process');
COMMIT;
