CREATE TABLE imports (
    id         text PRIMARY KEY, -- also the id of the run
    tenant     text NOT NULL,
    content    bytea NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now(),
    -- Set by the stages review and publish.
    count      integer,
    skipped    integer,
    is_visible boolean NOT NULL DEFAULT false,
    -- Set by the job finished.
    outcome    text,
    cause      text,
    sequence   integer NOT NULL DEFAULT 0
);

CREATE TABLE contacts (
    upload text REFERENCES imports,
    number integer,
    name   text NOT NULL,
    email  text NOT NULL,
    PRIMARY KEY (upload, number)
);
