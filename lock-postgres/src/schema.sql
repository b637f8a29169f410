-- Run this in a transaction of its own, not together with other migrations. An upgrade can lock a table that
-- acquisitions need, and they then wait until the transaction commits. To upgrade, connect as the user who owns the
-- tables and functions.
--
-- Creates or upgrades the tables, and one function per lock operation. In the source, words in braces are placeholders
-- for the quoted and unquoted schema name, and for this file's version.
--
-- Each operation is one function call in its own transaction. It first takes an advisory lock on the key, which the
-- server releases after the commit. Under READ COMMITTED, each statement in a function sees everything committed before
-- it began, so an operation sees all earlier ones on its key. At a stricter isolation level, it would see an old
-- version of the row and its write would fail.
--
-- Times are microseconds since 1970 on the server's clock, which is read after taking the advisory lock. A claim's mode
-- is 0 for exclusive, -1 for shared, and the semaphore's limit for a permit.
--
-- Rows are looked up with `key BETWEEN name AND name ORDER BY key DESC LIMIT 1` and written by `ctid`. While a long
-- transaction is open, the server keeps every old version of a row. The index orders them by position in the table, so
-- the current one is nearly always last. With `key = name`, the planner would drop the ordering and read them all.
--
-- Expressions are much cheaper than statements, so the functions avoid statements for a key with one holder or no
-- waiters. Long arrays are unnested in the select list, which unlike `FROM unnest` does not copy them first.
--
-- Rules for changing this file:
--
-- * Raise the version; see `DEFECTS` in `schema.rs`.
-- * Released clients call these functions, so keep their names, arguments, defaults and results. For a new argument or
--   result, add a function with a new name.
-- * Keep the types and table columns too, because changing them would make in-flight requests fail.
-- * During an upgrade, an in-flight request continues in the old function but calls the new ones, so each function must
--   also work for its old callers.
-- * Use only ASCII, even in comments, because the database's encoding may not be UTF8.
-- * Copy the privileges of similar objects to a new function or table, because the operator may have granted them
--   individually.
--
-- The file is a single statement, so it is atomic even if a tool runs statements one at a time.

DO $upgrade$
DECLARE
    installed int;
    name text;
    model regproc;
    grantee_name text;
    privilege text;
    usual_timeout text := current_setting('lock_timeout');
BEGIN

-- Concurrent upgrades take turns. The version comes from the catalog, because the session may have cached the function
-- `version` before it waited.
PERFORM pg_advisory_xact_lock(hashtext('lock-postgres {name}'));
SELECT max(substring(prosrc, '[0-9]+')::int) INTO installed FROM pg_catalog.pg_proc
WHERE proname = 'version' AND pronamespace = (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = '{name}');
IF installed >= {version} THEN
    RETURN;
END IF;

IF installed IS NULL THEN
    CREATE TYPE {schema}.holder AS (
        owner text, mode int, seat int, fencing bigint, ends bigint, note bytea
    );

    -- `queued` is true in the queue, and false for a claim that only listens for the next release. After a grant by the
    -- queue, it is null until the client confirms the grant. `listener` is the random number of the session that
    -- listens for the client. Notifications contain `id`, by which the client finds the claim.
    CREATE TYPE {schema}.waiter AS (
        owner text, mode int, ttl bigint, note bytea, queued bool, listener bigint, id bigint
    );

    -- Half of each page stays free so that a row's new version fits on the same page. Such a heap-only (HOT) update
    -- touches no index.
    CREATE TABLE {schema}.keys (
        key text COLLATE "C" PRIMARY KEY,
        fencing bigint NOT NULL,            -- the last fencing token
        holders {schema}.holder[] NOT NULL, -- in grant order
        waiters {schema}.waiter[] NOT NULL, -- in arrival order
        changed bigint NOT NULL
    ) WITH (fillfactor = 50);

    -- Owners that can no longer acquire a key. They have their own table, because each claim that stops waiting adds
    -- one.
    CREATE TABLE {schema}.tombstones (
        key text COLLATE "C", owner text COLLATE "C", ends bigint NOT NULL, PRIMARY KEY (key, owner)
    );

    -- The largest fencing token of all deleted keys. A key without a row continues from here.
    CREATE TABLE {schema}.swept (fencing bigint NOT NULL);
    INSERT INTO {schema}.swept VALUES (0);

    -- The largest fencing tokens recorded for each of the application's resources. `fence.sql` may have created it.
    IF NOT EXISTS (
        SELECT FROM pg_catalog.pg_proc
        WHERE proname = 'fence' AND pronamespace = (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = '{name}')
    ) THEN
        CREATE TABLE {schema}.resources (
            resource text COLLATE "C" PRIMARY KEY,
            writer bigint NOT NULL, -- from a writer
            latest bigint NOT NULL  -- from a writer or a reader
        );
    END IF;
END IF;

IF coalesce(installed, 0) < 6 THEN
    -- Fenced values. They outlive the rows of `keys`, whose columns cannot change either.
    CREATE TABLE {schema}.fenced_values (
        key text COLLATE "C" PRIMARY KEY,
        fencing bigint NOT NULL, -- the writer's fencing token
        nonce bigint NOT NULL,   -- 64 random bits that identify the write
        ends bigint NOT NULL,
        bytes bytea NOT NULL
    );
    -- Values can live for a year, so a sweep must not have to read them all.
    CREATE INDEX fenced_values_ends ON {schema}.fenced_values (ends);

    -- The table gets the privileges of `keys`. The clients that are already running need them to sweep.
    FOR grantee_name, privilege IN
        SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, privilege_type
        FROM pg_catalog.pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        WHERE oid = '{schema}.keys'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.fenced_values TO %s', privilege, grantee_name);
    END LOOP;
END IF;

CREATE OR REPLACE FUNCTION {schema}.now() RETURNS bigint LANGUAGE sql VOLATILE AS
$$ SELECT (extract(epoch FROM clock_timestamp()) * 1000000::numeric)::bigint $$;

-- Returns whether a listening session still exists. It holds an advisory lock on its number until it ends. The probe
-- releases that lock immediately, because a sweep may try thousands and the server's lock table is limited.
CREATE OR REPLACE FUNCTION {schema}.is_listening(listener bigint) RETURNS bool LANGUAGE sql VOLATILE AS $$
    SELECT NOT CASE WHEN pg_try_advisory_lock_shared(listener) THEN pg_advisory_unlock_shared(listener) ELSE false END
$$;

-- Returns the waiters whose client still listens. Keeps `me` as well, since that client may be listening on a new
-- connection.
CREATE OR REPLACE FUNCTION {schema}.listening(waiters {schema}.waiter[], me text DEFAULT NULL) RETURNS {schema}.waiter[]
LANGUAGE plpgsql AS $$
BEGIN
    IF cardinality(waiters) = 0 THEN
        RETURN waiters;
    END IF;
    RETURN ARRAY(SELECT w FROM unnest(waiters) w WHERE w.owner = me OR {schema}.is_listening(w.listener));
END $$;

-- Locks the key until the transaction ends, and returns its row without expired holders.
--
-- Two kinds of cleanup are too slow for every request, and wait for the first one in each second:
--
-- * Waiters whose client has gone, except `me`. `serve` checks the ones that it reaches.
-- * Expired readers, as long as they cannot keep a claim out: the first reader is live, there is room for another, and
--   the key has no waiters. `place_of` ignores them.
--
-- Rejects a request that has passed its deadline, because the tombstone that should stop it may have been deleted. The
-- delay can come from the network, a pooler, or another operation on the key.
--
-- `DELETE ... WHERE false` deletes nothing, but makes the read take the table lock that a write needs. Otherwise,
-- `REINDEX TABLE` could lock the table between the read and the write, causing a deadlock. `LOCK TABLE` would work too,
-- but is slower.
CREATE OR REPLACE FUNCTION {schema}.open_key(name text, deadline bigint, me text DEFAULT NULL) RETURNS {schema}.keys
LANGUAGE plpgsql AS $$
DECLARE
    k {schema}.keys;
    present bigint;
    recent bool;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended(name, '{schema}.keys'::regclass::oid::bigint));
    present := {schema}.now();
    IF present > deadline THEN
        RAISE EXCEPTION 'the request arrived after its deadline' USING ERRCODE = 'LK001';
    END IF;
    -- Appending nothing decompresses large arrays once, instead of in every expression that uses them.
    WITH none AS (DELETE FROM {schema}.keys WHERE false)
    SELECT key, fencing, holders || '{}', waiters || '{}', changed INTO k
    FROM {schema}.keys WHERE key BETWEEN name AND name ORDER BY key DESC LIMIT 1;
    IF NOT FOUND THEN
        k.key := name;
        SELECT coalesce(max(fencing), 0) INTO k.fencing FROM {schema}.swept;
        k.holders := '{}';
        k.waiters := '{}';
        k.changed := 0;
    END IF;
    recent := k.changed / 1000000 = present / 1000000;
    IF k.holders[1].ends <= present OR cardinality(k.holders) > 1 AND NOT (
        recent AND k.holders[1].mode = -1 AND cardinality(k.holders) < 1024 AND cardinality(k.waiters) = 0
    ) THEN
        k.holders := ARRAY(SELECT h FROM (SELECT unnest(k.holders)) every (h) WHERE (h).ends > present);
    END IF;
    IF cardinality(k.waiters) > 0 AND NOT recent THEN
        k.waiters := {schema}.listening(k.waiters, me);
    END IF;
    RETURN k;
END $$;

-- Makes the transaction compress large rows with LZ4, if the server was built with it. The default method would take
-- most of a request's time on a key with many holders or waiters. Setting the method on the table would block requests.
CREATE OR REPLACE FUNCTION {schema}.prefer_lz4() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('default_toast_compression', 'lz4', true);
EXCEPTION WHEN invalid_parameter_value THEN
    NULL;
END $$;

-- Writes a row back. If `durable`, the commit waits for the WAL flush. Grants, renewals and tombstones need that. A
-- release does not: if a crash undoes it, the key stays held until its TTL expires, which is safe. Neither does a grant by
-- the queue, because the client confirms it with a durable request.
CREATE OR REPLACE FUNCTION {schema}.save(k {schema}.keys, durable bool) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT durable THEN
        PERFORM set_config('synchronous_commit', 'off', true);
    ELSIF current_setting('synchronous_commit') IN ('off', 'local') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    IF cardinality(k.holders) + cardinality(k.waiters) > 16 THEN
        PERFORM {schema}.prefer_lz4();
    END IF;
    k.changed := {schema}.now();
    UPDATE {schema}.keys AS old
    SET fencing = k.fencing, holders = k.holders, waiters = k.waiters, changed = k.changed
    WHERE old.ctid = (SELECT ctid FROM {schema}.keys WHERE key BETWEEN k.key AND k.key ORDER BY key DESC LIMIT 1);
    IF NOT FOUND THEN
        -- The key is new, or an operator has changed its row meanwhile.
        INSERT INTO {schema}.keys SELECT k.* ON CONFLICT (key) DO UPDATE
        SET fencing = k.fencing, holders = k.holders, waiters = k.waiters, changed = k.changed;
    END IF;
END $$;

-- Returns whether a claim of this mode can be granted alongside these holders, which are all of one kind. A key has at
-- most 1,024 readers, because each request writes the whole row.
CREATE OR REPLACE FUNCTION {schema}.fits(mode int, holders {schema}.holder[]) RETURNS bool
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF cardinality(holders) = 0 THEN
        RETURN true;
    ELSIF mode = 0 THEN
        RETURN false;
    ELSIF mode = -1 THEN
        RETURN cardinality(holders) < 1024 AND holders[1].mode = -1;
    END IF;
    RETURN cardinality(holders) < mode AND holders[1].mode > 0;
END $$;

-- Returns the position of an owner among the holders, or null. Only a grant of the same kind counts: exclusive,
-- shared, or a permit.
CREATE OR REPLACE FUNCTION {schema}.place_of(me text, mode int, holders {schema}.holder[]) RETURNS int
LANGUAGE plpgsql STABLE AS $$
DECLARE
    last int := cardinality(holders);
BEGIN
    -- The latest holder is the most likely one, because the others have stayed for longer.
    IF holders[last].owner = me AND sign(holders[last].mode) = sign(mode)
        AND (mode <> -1 OR holders[last].ends > {schema}.now())
    THEN
        RETURN last;
    ELSIF last <= 1 THEN
        RETURN NULL;
    END IF;
    RETURN (
        SELECT place FROM (SELECT unnest(holders), generate_series(1, last)) every (h, place)
        WHERE (h).owner = me AND sign((h).mode) = sign(mode) AND (mode <> -1 OR (h).ends > {schema}.now())
        LIMIT 1
    );
END $$;

CREATE OR REPLACE FUNCTION {schema}.without(me text, holders {schema}.holder[]) RETURNS {schema}.holder[]
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF cardinality(holders) = 1 AND holders[1].owner = me THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT h FROM unnest(holders) h WHERE h.owner <> me);
END $$;

CREATE OR REPLACE FUNCTION {schema}.without(me text, waiters {schema}.waiter[]) RETURNS {schema}.waiter[]
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF cardinality(waiters) <= 1 THEN
        RETURN CASE WHEN waiters[1].owner = me THEN '{}' ELSE waiters END;
    END IF;
    RETURN ARRAY(SELECT w FROM unnest(waiters) w WHERE w.owner <> me);
END $$;

-- Adds a holder, and removes it from the waiters. A permit gets the lowest free seat.
--
-- The fencing token is never below the current time, so that tokens grow even if the row was lost. It is not below
-- `floor` either, but a `floor` more than one second ahead of the clock is ignored.
CREATE OR REPLACE FUNCTION {schema}.add_holder(
    k {schema}.keys, me text, mode int, ttl bigint, note bytea, floor bigint
) RETURNS {schema}.keys LANGUAGE plpgsql AS $$
DECLARE
    present bigint := {schema}.now();
    seat int;
BEGIN
    k.fencing := greatest(k.fencing + 1, present, CASE WHEN floor <= present + 1000000 THEN floor END);
    IF mode > 0 THEN
        SELECT min(free) INTO seat FROM (
            SELECT generate_series(0, mode - 1) EXCEPT SELECT h.seat FROM unnest(k.holders) h
        ) AS seats (free);
    END IF;
    k.holders := k.holders || ROW(me, mode, seat, k.fencing, present + ttl, note)::{schema}.holder;
    k.waiters := {schema}.without(me, k.waiters);
    RETURN k;
END $$;

-- Grants the key to the waiters at the head of the queue, and drops those whose client has gone. Stops before `asking`,
-- the owner of the current request, and before the first waiter that does not fit.
--
-- The client must confirm each grant within a one-second window. Until then, the claim stays in `waiters`, with the
-- window as its `ttl`. If such a claim no longer holds the key, its client is stopped or cut off and has let the grant
-- lapse. Each lapse halves the next window: 1000, 500, 250, 125, 62 ms. After that, the queue is discarded and the next
-- request gets the key, so stopped clients delay others by at most two seconds. All waiters then get a hint, which
-- makes the live ones queue again.
CREATE OR REPLACE FUNCTION {schema}.serve(k {schema}.keys, asking text) RETURNS {schema}.keys
LANGUAGE plpgsql AS $$
DECLARE
    span bigint; -- the next window
    w {schema}.waiter;
BEGIN
    SELECT coalesce(min(lapsed.ttl) / 2, 1000000) INTO span FROM unnest(k.waiters) lapsed
    WHERE lapsed.queued IS NULL AND lapsed.owner <> ALL (ARRAY(SELECT h.owner FROM unnest(k.holders) h))
    AND (lapsed.owner = asking OR {schema}.is_listening(lapsed.listener));
    IF span < 60000 THEN
        PERFORM pg_notify('locks_' || other.listener, 'hint ' || other.id)
        FROM unnest(k.waiters) other WHERE other.queued AND other.owner IS DISTINCT FROM asking;
        k.waiters := ARRAY(SELECT kept FROM unnest(k.waiters) kept WHERE kept.owner = asking OR NOT kept.queued);
        RETURN k;
    END IF;
    FOREACH w IN ARRAY k.waiters LOOP
        CONTINUE WHEN w.queued IS NOT TRUE;
        EXIT WHEN w.owner = asking;
        IF NOT {schema}.is_listening(w.listener) THEN
            k.waiters := {schema}.listening(k.waiters, asking);
            RETURN {schema}.serve(k, asking);
        END IF;
        EXIT WHEN NOT {schema}.fits(w.mode, k.holders);
        k := {schema}.add_holder(k, w.owner, w.mode, least(w.ttl, span), w.note, NULL);
        k.waiters := k.waiters || ROW(w.owner, w.mode, span, NULL, NULL, w.listener, w.id)::{schema}.waiter;
        PERFORM pg_notify('locks_' || w.listener, 'granted ' || w.id);
    END LOOP;
    RETURN k;
END $$;

-- Serves the queue after a claim has left the key. If the queue is then empty, notifies the listening claims that fit.
CREATE OR REPLACE FUNCTION {schema}.serve_after_leaving(k {schema}.keys) RETURNS {schema}.keys
LANGUAGE plpgsql AS $$
BEGIN
    IF cardinality(k.waiters) = 0 OR k.holders[1].mode = 0 THEN
        RETURN k;
    END IF;
    k := {schema}.serve(k, NULL);
    IF NOT EXISTS (SELECT FROM unnest(k.waiters) w WHERE w.queued) THEN
        PERFORM pg_notify('locks_' || w.listener, 'hint ' || w.id)
        FROM unnest(k.waiters) w WHERE NOT w.queued AND {schema}.fits(w.mode, k.holders);
        k.waiters := ARRAY(SELECT w FROM unnest(k.waiters) w
                           WHERE w.queued IS NULL OR NOT {schema}.fits(w.mode, k.holders));
    END IF;
    RETURN k;
END $$;

CREATE OR REPLACE FUNCTION {schema}.is_undone(name text, me text) RETURNS bool LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM {schema}.tombstones WHERE key = name AND owner = me AND ends > {schema}.now()
    );
END $$;

-- Acquires the key, or extends the lease if the owner already holds it. If the key is held, a null `queue` does not
-- wait, false listens for the next release, and true joins the queue.
CREATE OR REPLACE FUNCTION {schema}.acquire(
    deadline bigint, name text, me text, mode int, ttl bigint, note bytea, floor bigint,
    queue bool, listener bigint, id bigint,
    OUT answer text, OUT fencing bigint, OUT seat int, OUT remaining bigint, OUT present bigint
) LANGUAGE plpgsql AS $$
DECLARE
    k {schema}.keys := {schema}.open_key(name, deadline, me);
    before {schema}.keys := k;
    place int;
    head text;
BEGIN
    present := {schema}.now();
    IF {schema}.is_undone(name, me) THEN
        answer := 'undone';
        RETURN;
    END IF;
    IF k.holders[1].mode = 0 AND k.holders[1].owner <> me THEN
        -- Most requests on a contended key are polls by its waiters, which change nothing.
        IF queue IS NULL OR EXISTS (
            SELECT FROM (SELECT unnest(k.waiters)) every (w)
            WHERE (w).owner = me AND (w).queued >= queue AND (w).listener = acquire.listener
        ) THEN
            answer := 'held';
            remaining := k.holders[1].ends - present;
            RETURN;
        END IF;
    ELSIF cardinality(k.waiters) > 0 AND k.holders[1].mode IS DISTINCT FROM 0 THEN
        k := {schema}.serve(k, me);
        SELECT w.owner INTO head FROM unnest(k.waiters) w WHERE w.queued LIMIT 1;
    END IF;
    place := {schema}.place_of(me, mode, k.holders);
    IF place IS NOT NULL THEN
        k.holders[place].ends := greatest(k.holders[place].ends, present + ttl);
    ELSIF coalesce(head, me) = me AND {schema}.fits(mode, k.holders) THEN
        k := {schema}.add_holder(k, me, mode, ttl, note, floor);
        place := cardinality(k.holders);
    ELSIF queue IS NOT NULL THEN
        k := {schema}.wait(k, me, mode, ttl, note, queue, listener, id);
    END IF;
    IF place IS NOT NULL THEN
        IF cardinality(k.waiters) > 0 THEN
            -- This client is alive, so the next grant by the queue has a whole window.
            k.waiters := ARRAY(SELECT w FROM unnest(k.waiters) w WHERE w.queued IS NOT NULL);
            IF mode <> 0 THEN
                k := {schema}.serve(k, NULL);
            END IF;
        END IF;
        answer := 'granted';
        fencing := k.holders[place].fencing;
        seat := k.holders[place].seat;
    ELSE
        answer := 'held';
        -- Among permits, a claim waits for the first lease to end. Otherwise, it waits for all of them.
        SELECT CASE WHEN acquire.mode > 0 AND min(h.mode) > 0 THEN min(h.ends) ELSE max(h.ends) END - {schema}.now()
        INTO remaining FROM unnest(k.holders) h;
    END IF;
    IF place IS NOT NULL OR k *<> before THEN
        PERFORM {schema}.save(k, place IS NOT NULL);
    END IF;
END $$;

-- Adds a claim to the waiters. A claim that is already among them keeps its place.
CREATE OR REPLACE FUNCTION {schema}.wait(
    k {schema}.keys, me text, mode int, ttl bigint, note bytea, queue bool, listener bigint, id bigint
) RETURNS {schema}.keys LANGUAGE plpgsql AS $$
DECLARE
    place int;
BEGIN
    SELECT w.place INTO place FROM unnest(k.waiters) WITH ORDINALITY
        AS w (owner, mode, ttl, note, queued, listener, id, place)
    WHERE w.owner = me AND w.queued >= queue;
    IF place IS NOT NULL THEN
        k.waiters[place].listener := listener; -- the client may listen on a new connection
    ELSE
        k.waiters := {schema}.without(me, k.waiters)
            || ROW(me, mode, ttl, note, queue, listener, id)::{schema}.waiter;
    END IF;
    RETURN k;
END $$;

-- Sets the lease to end `ttl` from now, unless `ttl` is null. Raises its token to `floor`, unless `floor` is null.
-- Returns the token, or null if the owner does not hold the key.
CREATE OR REPLACE FUNCTION {schema}.renew(
    deadline bigint, name text, me text, mode int, ttl bigint, floor bigint,
    OUT fencing bigint, OUT seat int, OUT present bigint
) LANGUAGE plpgsql AS $$
DECLARE
    k {schema}.keys := {schema}.open_key(name, deadline);
    place int := {schema}.place_of(me, mode, k.holders);
BEGIN
    present := {schema}.now();
    IF place IS NOT NULL THEN
        fencing := greatest(k.holders[place].fencing, floor);
        seat := k.holders[place].seat;
        k.holders[place].ends := coalesce(present + ttl, k.holders[place].ends);
        k.holders[place].fencing := fencing;
        k.fencing := greatest(k.fencing, fencing);
        PERFORM {schema}.save(k, true);
    END IF;
END $$;

-- Renews many leases in one transaction. Each array has one element per claim. The token of a claim that was not
-- renewed is null, and the client then calls `renew` for it.
--
-- It skips keys that another operation has locked, so batches cannot deadlock and one key cannot delay the others.
-- Clients send up to 64 claims, which is the default of `max_locks_per_transaction`.
CREATE OR REPLACE FUNCTION {schema}.renew_batch(
    deadline bigint, names text[], owners text[], modes int[], ttls bigint[],
    OUT fencings bigint[], OUT seats int[], OUT present bigint
) LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    locked text[] := ARRAY(
        SELECT DISTINCT name COLLATE "C" FROM unnest(names) name
        WHERE pg_try_advisory_xact_lock(hashtextextended(name, '{schema}.keys'::regclass::oid::bigint))
    );
    -- Owner, kind and key of each claim, by which a holder finds its place in the arrays.
    claims text[] := ARRAY(
        SELECT concat_ws(' ', c.owner, sign(c.mode)::int, c.name) FROM unnest(owners, modes, names) c (owner, mode, name)
    );
    versions tid[];
    renewed record;
BEGIN
    WITH none AS (DELETE FROM {schema}.keys WHERE false) -- see `open_key`
    SELECT array_agg(k.ctid) INTO versions FROM unnest(locked) name, LATERAL (
        SELECT ctid FROM {schema}.keys WHERE key BETWEEN name AND name ORDER BY key DESC LIMIT 1
    ) k;
    present := {schema}.now();
    IF present > deadline THEN
        RAISE EXCEPTION 'the request arrived after its deadline' USING ERRCODE = 'LK001';
    END IF;
    IF current_setting('synchronous_commit') IN ('off', 'local') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- An operator's open transaction may have one of the rows. `SKIP LOCKED` would write one more WAL record per row.
    PERFORM set_config('lock_timeout', '100ms', true), {schema}.prefer_lz4();
    fencings := array_fill(NULL::bigint, ARRAY[cardinality(names)]);
    seats := array_fill(NULL::int, ARRAY[cardinality(names)]);
    FOR renewed IN
        WITH written AS (
            UPDATE {schema}.keys k SET changed = present, holders = ARRAY(
                SELECT ROW(h.owner, h.mode, h.seat, h.fencing, coalesce(
                    present + ttls[array_position(claims, concat_ws(' ', h.owner, sign(h.mode)::int, k.key))], h.ends
                ), h.note)::{schema}.holder
                FROM unnest(k.holders) h WHERE h.ends > present
            )
            WHERE k.ctid = ANY (versions) RETURNING k.key, k.holders
        )
        SELECT array_position(claims, concat_ws(' ', h.owner, sign(h.mode)::int, k.key)) AS place, h.fencing, h.seat
        FROM written k, unnest(k.holders) h
    LOOP
        CONTINUE WHEN renewed.place IS NULL;
        fencings[renewed.place] := renewed.fencing;
        seats[renewed.place] := renewed.seat;
    END LOOP;
END $$;

-- Like `renew_batch`, but also skips the rows that another transaction has locked, which would fail the whole batch.
-- Clients before 0.2 must not get this, because the renewals that they then send for those rows take all of their
-- connections.
CREATE OR REPLACE FUNCTION {schema}.renew_unblocked(
    deadline bigint, names text[], owners text[], modes int[], ttls bigint[],
    OUT fencings bigint[], OUT seats int[], OUT present bigint
) LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    WITH none AS (DELETE FROM {schema}.keys WHERE false) -- see `open_key`
    SELECT array_agg(CASE WHEN k.xmax = 0 THEN c.name END ORDER BY c.place) INTO names
    FROM unnest(names) WITH ORDINALITY c (name, place) LEFT JOIN LATERAL (
        SELECT xmax FROM {schema}.keys WHERE key BETWEEN c.name AND c.name ORDER BY key DESC LIMIT 1
    ) k ON true;
    SELECT r.* INTO fencings, seats, present
    FROM {schema}.renew_batch(deadline, coalesce(names, '{}'), owners, modes, ttls) r;
END $$;

-- Releases the key. An owner that does not hold it gets a tombstone, which rejects any acquisition still in flight.
CREATE OR REPLACE FUNCTION {schema}.release(
    deadline bigint, name text, me text, mode int, OUT held bool, OUT present bigint
) LANGUAGE plpgsql AS $$
DECLARE
    k {schema}.keys := {schema}.open_key(name, deadline);
    place int := {schema}.place_of(me, mode, k.holders);
BEGIN
    present := {schema}.now();
    held := place IS NOT NULL;
    IF held THEN
        k.holders := k.holders[:place - 1] || k.holders[place + 1:];
    ELSE
        INSERT INTO {schema}.tombstones AS t VALUES (name, me, present + 60000000)
        ON CONFLICT (key, owner) DO UPDATE SET ends = excluded.ends;
    END IF;
    k.waiters := {schema}.without(me, k.waiters);
    k := {schema}.serve_after_leaving(k);
    PERFORM {schema}.save(k, NOT held);
END $$;

-- Acquires and releases many exclusive locks in one transaction. Each array has one element per operation, and a null
-- TTL means a release. The results list the operations that were handled, by their place in the arrays: `granted` with
-- the fencing token, `held` with the time that the holder has left, or `released`.
--
-- It changes nothing for any other operation, which the client then sends to `acquire` or `release`: a null or repeated
-- name, a key that is locked or has waiters, an owner with a tombstone, and a repeated grant or release. Notifying
-- waiters here would hold the server-wide lock of `NOTIFY` while the grants are flushed.
CREATE OR REPLACE FUNCTION {schema}.apply_batch(
    deadline bigint, names text[], owners text[], ttls bigint[], notes bytea[],
    OUT places int[], OUT answers text[], OUT numbers bigint[], OUT present bigint
) LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    -- The rows are read by a later statement, whose snapshot includes the work of the locks' previous owners.
    locked text[] := ARRAY(
        SELECT CASE WHEN array_position(names, name) = place
            AND pg_try_advisory_xact_lock(hashtextextended(name, '{schema}.keys'::regclass::oid::bigint)) THEN name END
        FROM unnest(names) WITH ORDINALITY c (name, place)
    );
    setting text;
BEGIN
    present := {schema}.now();
    IF present > deadline THEN
        RAISE EXCEPTION 'the request arrived after its deadline' USING ERRCODE = 'LK001';
    END IF;
    -- A row that a sweep or an operator has locked has an `xmax`, which is cheaper to check than `SKIP LOCKED`. The
    -- timeout covers a row that is locked after the check, and a locked table.
    setting := set_config('lock_timeout', '100ms', true);
    WITH asked AS MATERIALIZED (
        SELECT c.*, k.ctid AS version, k.holder,
            greatest(coalesce(k.fencing, (SELECT max(fencing) FROM {schema}.swept)) + 1, present) AS token,
            CASE
                WHEN k.xmax <> 0 THEN NULL
                WHEN c.ttl IS NULL THEN CASE
                    WHEN (k.holder).owner = c.owner AND (k.holder).mode = 0 AND (k.holder).ends > present
                    AND cardinality(k.waiters) = 0 THEN 'released'
                END
                WHEN (SELECT t.ends FROM {schema}.tombstones t WHERE t.key = c.name AND t.owner = c.owner) > present
                    THEN NULL
                WHEN (k.holder).ends > present THEN CASE
                    WHEN (k.holder).owner <> c.owner AND (k.holder).mode = 0 THEN 'held'
                END
                WHEN cardinality(k.waiters) > 0 THEN NULL
                WHEN cardinality(k.holders) > 1 AND (SELECT max(h.ends) FROM unnest(k.holders) h) > present THEN NULL
                ELSE 'granted'
            END AS answer
        FROM unnest(locked, owners, ttls, notes) WITH ORDINALITY c (name, owner, ttl, note, place)
        LEFT JOIN LATERAL (
            SELECT ctid, xmax, fencing, holders, holders[1] AS holder, waiters
            FROM {schema}.keys WHERE key BETWEEN c.name AND c.name ORDER BY key DESC LIMIT 1
        ) k ON true
        WHERE c.name IS NOT NULL
    ), updated AS (
        UPDATE {schema}.keys k SET changed = present,
            fencing = CASE a.answer WHEN 'granted' THEN a.token ELSE k.fencing END,
            holders = CASE a.answer
                WHEN 'granted' THEN ARRAY[ROW(a.owner, 0, NULL, a.token, present + a.ttl, a.note)::{schema}.holder]
                ELSE '{}'
            END
        FROM asked a WHERE k.ctid = a.version AND a.answer <> 'held'
        RETURNING a.place, a.answer, k.fencing
    ), inserted AS (
        INSERT INTO {schema}.keys
        SELECT name, token, ARRAY[ROW(owner, 0, NULL, token, present + ttl, note)::{schema}.holder], '{}', present
        FROM asked WHERE version IS NULL AND answer = 'granted'
        ON CONFLICT (key) DO NOTHING
        RETURNING array_position(names, key), 'granted'::text, fencing
    )
    SELECT coalesce(array_agg(place), '{}'), coalesce(array_agg(answer), '{}'), coalesce(array_agg(number), '{}')
    INTO places, answers, numbers FROM (
        TABLE updated UNION ALL TABLE inserted
        UNION ALL SELECT place, answer, (holder).ends - present FROM asked WHERE answer = 'held'
    ) handled (place, answer, number);
    -- As in `save`, only grants wait for the WAL flush.
    IF 'granted' <> ALL (answers) THEN
        setting := set_config('synchronous_commit', 'off', true);
    ELSIF current_setting('synchronous_commit') IN ('off', 'local') THEN
        setting := set_config('synchronous_commit', 'on', true);
    END IF;
END $$;

-- Releases the key and grants it to the same client's next claim, ahead of the queue. `fencing` is null if that claim
-- was rejected. `others` reports whether other claims are waiting.
CREATE OR REPLACE FUNCTION {schema}.hand_over(
    deadline bigint, name text, me text, mode int,
    next text, next_mode int, next_ttl bigint, next_note bytea,
    OUT held bool, OUT fencing bigint, OUT seat int, OUT others bool, OUT present bigint
) LANGUAGE plpgsql AS $$
DECLARE
    k {schema}.keys := {schema}.open_key(name, deadline);
    place int := {schema}.place_of(next, next_mode, k.holders);
    undone bool := {schema}.is_undone(name, next);
BEGIN
    present := {schema}.now();
    -- If the call is a retry, the first attempt may already have released the key.
    held := {schema}.place_of(me, mode, k.holders) IS NOT NULL OR place IS NOT NULL;
    IF NOT held THEN
        PERFORM {schema}.release(deadline, name, me, mode);
        RETURN;
    END IF;
    IF me <> next OR undone THEN
        k.holders := {schema}.without(me, k.holders);
        k.waiters := {schema}.without(me, k.waiters);
    END IF;
    IF NOT undone THEN
        place := {schema}.place_of(next, next_mode, k.holders);
        IF place IS NOT NULL THEN
            k.holders[place].ends := greatest(k.holders[place].ends, present + next_ttl);
        ELSIF {schema}.fits(next_mode, k.holders) THEN
            k := {schema}.add_holder(k, next, next_mode, next_ttl, next_note, NULL);
            place := cardinality(k.holders);
        END IF;
        fencing := k.holders[place].fencing;
        seat := k.holders[place].seat;
    END IF;
    k := {schema}.serve_after_leaving(k);
    others := k.waiters[1].queued IS NOT NULL AND {schema}.is_listening(k.waiters[1].listener);
    IF NOT others AND cardinality(k.waiters) > 1 THEN
        others := EXISTS (
            SELECT FROM unnest(k.waiters) w WHERE w.queued IS NOT NULL AND {schema}.is_listening(w.listener)
        );
    END IF;
    PERFORM {schema}.save(k, true);
END $$;

-- Lists up to 64 holders of a key, and counts all of them. If the key is free, returns one row with a null owner.
CREATE OR REPLACE FUNCTION {schema}.inspect(name text) RETURNS TABLE (
    owner text, mode int, fencing bigint, remaining bigint, note bytea, live bigint, waiting bigint
) LANGUAGE sql STABLE AS $$
    WITH k AS (SELECT * FROM {schema}.keys WHERE key BETWEEN name AND name ORDER BY key DESC LIMIT 1)
    SELECT h.owner, h.mode, h.fencing, h.ends - {schema}.now(), h.note, count(h) OVER (), (
        SELECT count(w.queued) FROM k, unnest({schema}.listening(k.waiters)) w
    )
    FROM (SELECT) AS always LEFT JOIN (
        SELECT h.* FROM k, unnest(k.holders) h WHERE h.ends > {schema}.now()
    ) h ON true
    LIMIT 64
$$;

-- Returns the fenced value of a key, or nulls if it has none, along with the time.
CREATE OR REPLACE FUNCTION {schema}.read_value(
    name text, OUT fencing bigint, OUT nonce bigint, OUT bytes bytea, OUT present bigint
) LANGUAGE plpgsql AS $$
DECLARE
    stored {schema}.fenced_values;
BEGIN
    -- The clock is read first. Otherwise, a value that is replaced just before it expires could seem to be absent.
    present := {schema}.now();
    SELECT * INTO stored FROM {schema}.fenced_values WHERE key BETWEEN name AND name ORDER BY key DESC LIMIT 1;
    IF stored.ends > present THEN
        fencing := stored.fencing;
        nonce := stored.nonce;
        bytes := stored.bytes;
    END IF;
END $$;

-- Replaces the fenced value of a key if it has the old version, where nulls stand for no value. Also reports success if
-- it already has the new version. Values have their own advisory locks, so that they never delay a renewal.
CREATE OR REPLACE FUNCTION {schema}.swap_value(
    deadline bigint, name text, old_fencing bigint, old_nonce bigint,
    new_fencing bigint, new_nonce bigint, new_bytes bytea, ttl bigint,
    OUT written bool, OUT present bigint
) LANGUAGE plpgsql AS $$
DECLARE
    stored {schema}.fenced_values;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended(name, '{schema}.fenced_values'::regclass::oid::bigint));
    WITH none AS (DELETE FROM {schema}.fenced_values WHERE false) -- see `open_key`
    SELECT fencing, nonce, ends INTO stored.fencing, stored.nonce, stored.ends
    FROM {schema}.fenced_values WHERE key BETWEEN name AND name ORDER BY key DESC LIMIT 1;
    present := {schema}.now();
    IF present > deadline THEN
        RAISE EXCEPTION 'the request arrived after its deadline' USING ERRCODE = 'LK001';
    END IF;
    IF stored.ends <= present THEN
        stored := NULL;
    END IF;
    IF current_setting('synchronous_commit') IN ('off', 'local') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    written := true;
    IF stored.fencing = new_fencing AND stored.nonce = new_nonce THEN
        -- A repeat. The first commit may have been cut off while it waited for a standby, and only a write waits again.
        UPDATE {schema}.fenced_values SET ends = ends WHERE key = name;
    ELSIF (stored.fencing, stored.nonce) IS NOT DISTINCT FROM (old_fencing, old_nonce) THEN
        INSERT INTO {schema}.fenced_values VALUES (name, new_fencing, new_nonce, present + ttl, new_bytes)
        ON CONFLICT (key) DO UPDATE
        SET fencing = excluded.fencing, nonce = excluded.nonce, ends = excluded.ends, bytes = excluded.bytes;
    ELSE
        written := false;
    END IF;
END $$;

-- Deletes up to 10,000 expired tombstones, as many idle keys, and a tenth as many expired values, which can be large.
-- Returns whether there may be more. A key is idle once it has been unused for `keep` and the clock has passed its
-- fencing token.
--
-- A cached plan would compare each row with 10,000 others.
CREATE OR REPLACE FUNCTION {schema}.sweep(keep bigint) RETURNS bool
LANGUAGE plpgsql SET plan_cache_mode = force_custom_plan AS $$
DECLARE
    most CONSTANT int := 10000;
    present bigint := {schema}.now();
    tombstones int;
    expired int;
    keys int;
    latest bigint;
BEGIN
    -- No key has an empty name.
    IF NOT pg_try_advisory_xact_lock(hashtextextended('', '{schema}.keys'::regclass::oid::bigint)) THEN
        RETURN false; -- another client is sweeping
    END IF;
    DELETE FROM {schema}.fenced_values WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM {schema}.fenced_values WHERE ends < present LIMIT most / 10 FOR UPDATE SKIP LOCKED
    ));
    GET DIAGNOSTICS expired = ROW_COUNT;
    DELETE FROM {schema}.tombstones WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM {schema}.tombstones WHERE ends < present LIMIT most FOR UPDATE SKIP LOCKED
    ));
    GET DIAGNOSTICS tombstones = ROW_COUNT;
    WITH deleted AS (
        DELETE FROM {schema}.keys WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM {schema}.keys
            WHERE fencing < present AND changed < present - keep
            AND NOT EXISTS (SELECT FROM unnest(holders) h WHERE h.ends > present - keep)
            AND cardinality({schema}.listening(waiters)) = 0
            LIMIT most FOR UPDATE SKIP LOCKED
        )) RETURNING fencing
    )
    SELECT count(*), max(fencing) INTO keys, latest FROM deleted;
    UPDATE {schema}.swept SET fencing = latest WHERE fencing < latest;
    RETURN greatest(tombstones, keys, expired * 10) = most;
END $$;

-- Checks and records the fencing token of a writer or a reader, in the transaction that uses the resource. A stale
-- token makes the transaction fail. The row stays locked until the transaction ends, so that no later holder can
-- write in between.
CREATE OR REPLACE FUNCTION {schema}.fence(name text, token bigint, reader bool DEFAULT false) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO {schema}.resources AS r VALUES (name, CASE WHEN reader THEN 0 ELSE token END, token)
    ON CONFLICT (resource) DO UPDATE
    SET writer = greatest(r.writer, excluded.writer), latest = greatest(r.latest, excluded.latest)
    WHERE token >= CASE WHEN reader THEN r.writer ELSE r.latest END;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'a later holder has used `%`, so the fencing token % is stale', name, token
        USING ERRCODE = 'LK002', HINT = 'The lock was lost. Acquire it again, and repeat the work.';
    END IF;
END $$;

-- Returns the fingerprint of an owner, as logs, events and `inspect` of the client show it: the 64-bit FNV-1a hash.
CREATE OR REPLACE FUNCTION {schema}.fingerprint(owner text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    hash numeric := 14695981039346656037;
    low int;
BEGIN
    FOR place IN 0 .. octet_length(owner) - 1 LOOP
        low := hash % 256;
        hash := (hash - low + (low # get_byte(convert_to(owner, 'UTF8'), place))) * 1099511628211 % 18446744073709551616;
    END LOOP;
    RETURN '#' || lpad(to_hex(div(hash, 4294967296)::bigint), 8, '0')
        || lpad(to_hex((hash % 4294967296)::bigint), 8, '0');
END $$;

-- A newly added function gets the privileges of a similar older one. Default privileges are not in the catalog.
FOR name, model IN
    SELECT added.function, '{schema}.' || added.beside
    FROM (VALUES
        (4, 'fingerprint', 'inspect'), (5, 'renew_batch', 'renew'),
        (6, 'read_value', 'acquire'), (6, 'swap_value', 'acquire'),
        (7, 'apply_batch', 'acquire'), (7, 'is_listening', 'listening'), (7, 'prefer_lz4', 'save'),
        (9, 'renew_unblocked', 'renew')
    ) added (version, function, beside)
    WHERE added.version > coalesce(installed, 0)
LOOP
    IF (SELECT proacl IS NOT NULL FROM pg_catalog.pg_proc WHERE oid = model) THEN
        EXECUTE format('REVOKE EXECUTE ON FUNCTION {schema}.%I FROM PUBLIC', name);
    END IF;
    FOR grantee_name IN
        SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_catalog.pg_proc, aclexplode(coalesce(proacl, acldefault('f', proowner)))
        WHERE oid = model AND privilege_type = 'EXECUTE'
    LOOP
        EXECUTE format('GRANT EXECUTE ON FUNCTION {schema}.%I TO %s', name, grantee_name);
    END LOOP;
END LOOP;

-- Settings for the functions that clients call. Nested calls inherit them.
--
-- `search_path`: otherwise, another user could add an operator to `public` that runs with the caller's privileges.
-- `enable_seqscan`: a plan that was cached while a table was small would read all of it later.
-- `jit`: without `enable_seqscan`, even the scan of a table with one row seems so expensive that the server would
-- compile it, which takes longer than any operation.
FOREACH name IN ARRAY '{
    acquire, renew, renew_batch, renew_unblocked, release, apply_batch, hand_over, inspect, fingerprint,
    read_value, swap_value, sweep, fence
}'::text[] LOOP
    EXECUTE format('ALTER FUNCTION {schema}.%I
        SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off', name);
END LOOP;

-- A published table can be updated only if it has a primary key or a replica identity. Requests wait behind this
-- statement, so it comes last, and gives up if a long transaction such as a dump has read the table.
IF (SELECT relreplident <> 'f' FROM pg_catalog.pg_class WHERE oid = '{schema}.swept'::regclass) THEN
    PERFORM set_config('lock_timeout', '1s', true);
    ALTER TABLE {schema}.swept REPLICA IDENTITY FULL;
    PERFORM set_config('lock_timeout', usual_timeout, true);
END IF;

CREATE OR REPLACE FUNCTION {schema}.version() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT {version}';

END $upgrade$;
