-- A SQLite ledger as epoch-gateway wrote it: a done write, a done tool call, and a doubt with a check.
-- Never change it: tests/system/gateway/stored.rs shows that today's gateway still reads it.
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
INSERT INTO "epoch_call" VALUES('01a2c085-50ae-747d-bb59-355c778920b7','doubt','01a2c085-45d8-7736-bb6d-99af645b84d0',1841690923123713,'sample','1',X'F51FA0EDE39CBCB9644DD9DE24261C16D8FD56A301F86D72117E2C12D6F9A40B','POST /doubt','{"upstream":"http://127.0.0.1:7830","path":"/sent/1","contains":null,"absent_after_ms":null}',1798526292169,1798526292181,'the upstream answered 500 Internal Server Error',NULL,NULL,NULL,NULL);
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
INSERT INTO "epoch_fence" VALUES('mail','01a2c085-45d8-7736-bb6d-99af645b84d0',1841690922805249,0,1,1,5,0,'sample','TaAqSW6k4nGwr__En-XqVvIZHjHBa3dzgFEX0XRorlw',1,1,1798526291881);
INSERT INTO "epoch_fence" VALUES('tool','01a2c085-45d8-7736-bb6d-99af645b84d0',1841690922974209,0,1,1,6,0,'sample','90nf72oFE_i6syoHrKokPq8S8s4FSzn26Cl7wU31FkQ',1,1,1798526292025);
INSERT INTO "epoch_fence" VALUES('doubt','01a2c085-45d8-7736-bb6d-99af645b84d0',1841690923123713,0,1,1,7,0,'sample','0R-boPo8jJ3JaT0fGaAFKQVxA3gd1Dm09br-wASsqOI',0,0,1798526292169);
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
INSERT INTO "epoch_intent" VALUES('mail','1',X'AF579401CAF94253DC5FBBADF46C5B4CED376B7397829D2B06B695D54FFC431B',X'6874747031203230310A636F6E74656E742D747970653A6170706C69636174696F6E2F6A736F6E0A657461673A227631220A0A7B2273656E74223A317D',1,1841690922805249,1798526291897);
INSERT INTO "epoch_intent" VALUES('tool','send UnoqCE2QbnbLtqgMj4pOpWNMGhxJ44Ft79e-JjyRvJY',X'527A2A084D906E76CBB6A80C8F8A4EA5634C1A1C49E3816DEFD7BE263C91BC96',X'6D637031207B226A736F6E727063223A22322E30222C226964223A312C22726573756C74223A7B22636F6E74656E74223A5B7B2274797065223A2274657874222C2274657874223A2273656E74227D5D7D7D',1,1841690922974209,1798526292045);
CREATE TABLE epoch_ledger (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    version INTEGER NOT NULL,
    -- Goes back if a backup is restored.
    commits INTEGER NOT NULL
) STRICT;
INSERT INTO "epoch_ledger" VALUES(1,1,6);
CREATE TABLE epoch_meta (
    only INTEGER PRIMARY KEY CHECK (only = 1),
    version INTEGER NOT NULL
) STRICT;
INSERT INTO "epoch_meta" VALUES(1,1);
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
CREATE INDEX epoch_call_open ON epoch_call (scope) WHERE resolved IS NULL;
DELETE FROM "sqlite_sequence";
COMMIT;
