-- A SQLite ledger as a gateway of format 4 wrote it: a success and an error, each under a named and a guessed
-- intent, and a task's call in doubt that may be sent again. Never change it: see tests/system/gateway/stored.rs.
BEGIN TRANSACTION;
CREATE TABLE epoch_admission (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    scope TEXT NOT NULL
) STRICT;
CREATE TABLE epoch_call (
    id TEXT NOT NULL PRIMARY KEY,
    scope TEXT NOT NULL,
    incarnation TEXT NOT NULL,
    epoch INTEGER NOT NULL,
    holder TEXT NOT NULL,
    intent TEXT,
    payload BLOB NOT NULL CHECK (length(payload) = 32),
    summary TEXT NOT NULL,
    check_request TEXT,
    begun_at_ms INTEGER NOT NULL,
    -- The owner keeps moving this ahead while the call is in flight.
    doubt_at_ms INTEGER NOT NULL,
    cause TEXT,
    resolved TEXT CHECK (resolved IN ('done', 'not_done')),
    resolved_by TEXT,
    resolved_at_ms INTEGER,
    note TEXT
) STRICT, WITHOUT ROWID;
INSERT INTO "epoch_call" VALUES('01a2dfcf-9890-747e-a455-b84611a17274','charge','01a2dfcf-8d19-761a-a1a8-c3efb2a8b7f7',1842228483932161,'worker','task:0123456789abcdef0123456789abcdef:charge',X'BF9D34C2500832AFA11C6A3D8BF80D98FEFF72F09711D6E043999D2700257BD0','POST /charge','{"resend":1}',1799051253920,1799051259929,NULL,NULL,NULL,NULL,NULL);
CREATE TABLE epoch_call_order (
    scope TEXT NOT NULL PRIMARY KEY,
    -- That of the last call that was sent or replayed, if its intent was guessed.
    last_stem TEXT,
    -- The epoch of the last grant that has sent a call, and the revision before its first one.
    sender INTEGER NOT NULL DEFAULT 0,
    sender_revision INTEGER NOT NULL DEFAULT 0,
    -- The epoch of the last grant before the sender that has a done call.
    earlier_writer INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;
INSERT INTO "epoch_call_order" VALUES('charge',NULL,1842228483932161,0,0);
INSERT INTO "epoch_call_order" VALUES('error',NULL,1842228483384321,0,0);
INSERT INTO "epoch_call_order" VALUES('guessed/error','9cd465f1b498af50946667c37f23616d',1842228483726337,0,0);
INSERT INTO "epoch_call_order" VALUES('guessed/sent','172d817193f29fecaca7533ec2c5e980',1842228483547137,0,0);
INSERT INTO "epoch_call_order" VALUES('sent',NULL,1842228483177473,0,0);
CREATE TABLE epoch_fence (
    scope TEXT NOT NULL PRIMARY KEY,
    incarnation TEXT NOT NULL,
    epoch INTEGER NOT NULL CHECK (epoch BETWEEN 1 AND 9007199254740991),
    log_group INTEGER NOT NULL,
    log_term INTEGER NOT NULL,
    log_leader INTEGER NOT NULL,
    log_index INTEGER NOT NULL,
    log_offset INTEGER NOT NULL,
    holder TEXT,
    grant_hash TEXT,
    revision INTEGER NOT NULL DEFAULT 0,
    intents INTEGER NOT NULL DEFAULT 0 CHECK (intents >= 0),
    raised_at_ms INTEGER NOT NULL,
    CHECK ((holder IS NULL) = (grant_hash IS NULL))
) STRICT;
INSERT INTO "epoch_fence" VALUES('sent','01a2dfcf-8d19-761a-a1a8-c3efb2a8b7f7',1842228483177473,0,1,1,5,0,'worker','1q3wrgt7FAJ9NjPAPpWFAbMdQuSLscsZjDoGIdfR7cE',1,1,1799051253191);
INSERT INTO "epoch_fence" VALUES('error','01a2dfcf-8d19-761a-a1a8-c3efb2a8b7f7',1842228483384321,0,1,1,8,0,'worker','irTgNIzAYssD0WwXTN4Lsfqy3YwPuig8gzNFqHLfMqE',1,1,1799051253389);
INSERT INTO "epoch_fence" VALUES('guessed/sent','01a2dfcf-8d19-761a-a1a8-c3efb2a8b7f7',1842228483547137,0,1,1,11,0,'worker','u1msx8Xu67OOnIS-0GIX6VzGfzyEos2SAfhi63KB5Tk',1,1,1799051253550);
INSERT INTO "epoch_fence" VALUES('guessed/error','01a2dfcf-8d19-761a-a1a8-c3efb2a8b7f7',1842228483726337,0,1,1,14,0,'worker','_Gu1lnWL7kWk-hVgvnHY3GUhVQULOtPbsOzfKffnAk8',1,1,1799051253733);
INSERT INTO "epoch_fence" VALUES('charge','01a2dfcf-8d19-761a-a1a8-c3efb2a8b7f7',1842228483932161,0,1,1,17,0,'worker','TP4QHM5NZK14Z_DqlpvtfZwHqw40vwTRzUcg0RH_CeY',0,0,1799051253920);
CREATE TABLE epoch_guess (
    scope TEXT NOT NULL,
    stem TEXT NOT NULL,
    epoch INTEGER NOT NULL,
    first INTEGER NOT NULL,
    latest INTEGER NOT NULL,
    caller_key TEXT,
    -- The scope's at that time.
    revision INTEGER NOT NULL,
    PRIMARY KEY (scope, stem)
) STRICT, WITHOUT ROWID;
INSERT INTO "epoch_guess" VALUES('guessed/error','9cd465f1b498af50946667c37f23616d',1842228483726337,1,1,'1',0);
INSERT INTO "epoch_guess" VALUES('guessed/sent','172d817193f29fecaca7533ec2c5e980',1842228483547137,1,1,'1',0);
CREATE TABLE epoch_intent (
    scope TEXT NOT NULL,
    intent TEXT NOT NULL,
    payload BLOB NOT NULL CHECK (length(payload) = 32),
    outcome BLOB NOT NULL,
    revision INTEGER NOT NULL,
    epoch INTEGER NOT NULL,
    recorded_at_ms INTEGER NOT NULL,
    PRIMARY KEY (scope, intent)
) STRICT;
INSERT INTO "epoch_intent" VALUES('sent','1',X'C90F8509142400AB6F0A8AD007C0834D5206B0AD1CA2F62656ACBADD996B72DB',X'6874747031203230310A0A6F6C64',1,1842228483177473,1799051253209);
INSERT INTO "epoch_intent" VALUES('error','1',X'F36930D9F3FFC458C64BE89EF47F8A0216C9E11AAF7FC1AF32DD1A304E068D8C',X'6874747031203430300A0A6F6C64',1,1842228483384321,1799051253398);
INSERT INTO "epoch_intent" VALUES('guessed/sent','sk2_LSYbMZIF1cKPyLjO6T0k9mOLTXhfVUY-HcXrL1o',X'B24DBF2D261B319205D5C28FC8B8CEE9E1CCD63C9BF7122234B961113319B04A',X'6874747031203230310A0A6F6C64',1,1842228483547137,1799051253556);
INSERT INTO "epoch_intent" VALUES('guessed/error','0sMqS35eQgF3kkHU_v_pTOZJ8PFebLOGdxLs2qAcPrg',X'D2C32A4B7E5E4201779241D4FEFFE94C26EF6C39739917B5646F4E5814AD1E5E',X'6874747031203430300A0A6F6C64',1,1842228483726337,1799051253747);
CREATE TABLE epoch_ledger (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    version INTEGER NOT NULL,
    -- Goes back if a backup is restored.
    commits INTEGER NOT NULL
) STRICT;
INSERT INTO "epoch_ledger" VALUES(1,1,11);
CREATE TABLE epoch_ledger_probe (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    filler BLOB NOT NULL
) STRICT;
INSERT INTO "epoch_ledger_probe" VALUES(1,X'67');
CREATE TABLE epoch_meta (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    version INTEGER NOT NULL
) STRICT;
INSERT INTO "epoch_meta" VALUES(1,1);
CREATE TABLE epoch_prefix (
    prefix TEXT NOT NULL PRIMARY KEY,
    -- NULL once forgetting has stopped.
    after_ms INTEGER CHECK (after_ms > 0),
    -- The highest fence that was deleted. The defaults are below every certificate.
    floor_incarnation TEXT NOT NULL DEFAULT '',
    floor_epoch INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;
CREATE TABLE epoch_refusal (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    at_ms INTEGER NOT NULL,
    operation TEXT NOT NULL,
    scope TEXT NOT NULL,
    reason TEXT NOT NULL,
    message TEXT NOT NULL,
    holder TEXT,
    incarnation TEXT,
    epoch INTEGER,
    intent TEXT
) STRICT;
CREATE TABLE epoch_retention (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    -- NULL until someone sets a lifetime.
    chosen_intent_age_ms INTEGER CHECK (chosen_intent_age_ms > 0),
    intent_age_ms INTEGER GENERATED ALWAYS AS (coalesce(chosen_intent_age_ms, 604800000)),
    -- A writer sweeps by storing its time here.
    swept_at_ms INTEGER NOT NULL DEFAULT 0,
    -- The highest fence, once forgetting.sql is installed. An epoch is the cluster's time << 10.
    newest_incarnation TEXT NOT NULL DEFAULT '',
    newest_epoch INTEGER NOT NULL DEFAULT 0,
    -- The time that both the writer's clock and the cluster's had reached at the last sweep.
    agreed_ms INTEGER NOT NULL DEFAULT 0
) STRICT;
INSERT INTO "epoch_retention" VALUES(1,NULL,1799051254929,'',0,0);
CREATE TABLE epoch_used_proof (
    until_ms INTEGER NOT NULL,
    hash BLOB NOT NULL,
    call TEXT NOT NULL,
    PRIMARY KEY (until_ms, hash)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER epoch_fence_stays BEFORE DELETE ON epoch_fence BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a fence outlives the data it guards');
END;
CREATE TRIGGER epoch_fence_rises BEFORE UPDATE ON epoch_fence
WHEN NEW.scope <> OLD.scope OR NEW.revision < OLD.revision
    OR (NEW.incarnation, NEW.epoch) < (OLD.incarnation, OLD.epoch)
BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a fence only rises');
END;
CREATE TRIGGER epoch_fence_is_not_replaced BEFORE INSERT ON epoch_fence
WHEN EXISTS (
    SELECT 1 FROM epoch_fence AS old WHERE old.scope = NEW.scope
        AND (NEW.incarnation, NEW.epoch) < (old.incarnation, old.epoch)
)
BEGIN
    SELECT RAISE(ABORT, 'epoch guard: a fence only rises');
END;
CREATE UNIQUE INDEX epoch_intent_by_revision ON epoch_intent (scope, revision);
CREATE INDEX epoch_intent_by_age ON epoch_intent (recorded_at_ms);
CREATE VIEW epoch_expired AS
SELECT rowid AS place FROM epoch_intent INDEXED BY epoch_intent_by_age
WHERE recorded_at_ms <= (SELECT swept_at_ms - intent_age_ms FROM epoch_retention)
ORDER BY recorded_at_ms LIMIT 64;
CREATE TRIGGER epoch_expire INSTEAD OF DELETE ON epoch_expired BEGIN
    DELETE FROM epoch_intent WHERE rowid = OLD.place;
END;
CREATE TRIGGER epoch_sweep_intents AFTER UPDATE OF swept_at_ms ON epoch_retention BEGIN
    DELETE FROM epoch_expired;
    UPDATE epoch_retention SET agreed_ms = min(swept_at_ms, newest_epoch >> 10);
END;
CREATE TRIGGER epoch_intent_stays BEFORE DELETE ON epoch_intent
WHEN OLD.recorded_at_ms > (
    SELECT max(swept_at_ms, strftime('%s', 'now') * 1000) - intent_age_ms FROM epoch_retention
)
BEGIN
    SELECT RAISE(IGNORE);
END;
CREATE TRIGGER epoch_intent_added AFTER INSERT ON epoch_intent BEGIN
    UPDATE epoch_fence SET intents = intents + 1 WHERE scope = NEW.scope;
END;
CREATE TRIGGER epoch_intent_deleted AFTER DELETE ON epoch_intent BEGIN
    UPDATE epoch_fence SET intents = max(intents - 1, 0) WHERE scope = OLD.scope;
END;
CREATE INDEX epoch_call_open ON epoch_call (scope) WHERE resolved IS NULL;
CREATE INDEX epoch_call_resolutions ON epoch_call (scope, resolved_at_ms)
WHERE resolved IS NOT NULL;
CREATE INDEX epoch_guess_by_revision ON epoch_guess (scope, revision);
CREATE TRIGGER epoch_guess_expires AFTER DELETE ON epoch_intent
WHEN EXISTS (SELECT 1 FROM epoch_guess WHERE scope = OLD.scope)
    AND NOT EXISTS (SELECT 1 FROM epoch_call WHERE scope = OLD.scope AND resolved IS NULL)
BEGIN
    DELETE FROM epoch_guess WHERE scope = OLD.scope AND revision < CASE
        WHEN NOT EXISTS (SELECT 1 FROM epoch_intent WHERE scope = OLD.scope) THEN 9223372036854775807
        WHEN NOT EXISTS (
            SELECT 1 FROM epoch_call WHERE scope = OLD.scope AND resolved IS NOT NULL
                AND begun_at_ms <= OLD.recorded_at_ms AND resolved_at_ms > OLD.recorded_at_ms
        ) THEN OLD.revision - 10000
    END;
END;
DELETE FROM "sqlite_sequence";
COMMIT;
