-- The messages that `waybill relay` has not published yet. Needs PostgreSQL 14 or later.
CREATE TABLE IF NOT EXISTS waybill_outbox (
    id            bigint GENERATED ALWAYS AS IDENTITY,
    -- /jobs/QUEUE, /queue/EXECUTION/ROUTE, /topic/TOPIC, or /start/EXECUTION or /start/EXECUTION/close with that
    -- request as the payload
    destination   text NOT NULL CHECK (destination ~ '^/(jobs|queue|topic|start)/.'),
    -- A job needs a function. Its namespace is "default" if null.
    function      text CHECK ((function IS NOT NULL) = (destination LIKE '/jobs/%')),
    namespace     text CHECK (namespace IS NULL OR function IS NOT NULL),
    payload       bytea NOT NULL DEFAULT '',
    -- Application headers and publish headers, such as {"Waybill-Delay-Ms": "5000"}.
    headers       jsonb NOT NULL DEFAULT '{}' CHECK (jsonb_typeof(headers) = 'object'),
    message_group text CHECK (octet_length(message_group) BETWEEN 1 AND 256),
    dedup_id      text NOT NULL DEFAULT gen_random_uuid() CHECK (octet_length(dedup_id) BETWEEN 1 AND 512),
    -- Delays and TTLs count from this time.
    created_at    timestamptz NOT NULL DEFAULT clock_timestamp() CHECK (isfinite(created_at)),
    -- Why the row was refused. Set it to null to retry the row.
    error         text,
    CONSTRAINT start_has_only_a_payload CHECK (destination NOT LIKE '/start/%' OR headers = '{}' AND message_group IS NULL),
    PRIMARY KEY (destination, id)
);

CREATE INDEX IF NOT EXISTS waybill_outbox_refused ON waybill_outbox (destination, message_group, id)
    WHERE error IS NOT NULL;

-- The trigger wakes the relays at each commit. Without it, they find rows by polling.
CREATE OR REPLACE FUNCTION waybill_outbox_notify() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_notify('waybill_outbox', NEW.destination);
    RETURN NULL;
END
$$;

CREATE OR REPLACE TRIGGER waybill_outbox_notify AFTER INSERT ON waybill_outbox
    FOR EACH ROW EXECUTE FUNCTION waybill_outbox_notify();
