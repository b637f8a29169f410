-- Creates the table and the function that `fence` needs, for a database that stores no locks. Both are defined as in
-- the full schema, which can be installed over them later.

DO $fence$
BEGIN

PERFORM pg_advisory_xact_lock(hashtext('lock-postgres {name}'));
IF EXISTS (
    SELECT FROM pg_catalog.pg_proc
    WHERE proname = 'fence' AND pronamespace = (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = '{name}')
) THEN
    RETURN;
END IF;

CREATE TABLE {schema}.resources (resource text COLLATE "C" PRIMARY KEY, writer bigint NOT NULL, latest bigint NOT NULL);

CREATE FUNCTION {schema}.fence(name text, token bigint, reader bool DEFAULT false) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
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

END $fence$;
