CREATE SCHEMA orbit_recorded;
CREATE TABLE orbit_recorded.answers (
    id bytea NOT NULL,
    entry bigint,
    span bigint,
    result bytea
);
CREATE SEQUENCE orbit_recorded.call_numbers
    START WITH 281474976710656
    INCREMENT BY 131072
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE orbit_recorded.calls (
    id bigint NOT NULL,
    entry bigint,
    actor_id bytea,
    name_id bytea,
    at_ms bigint,
    actor bytea,
    body bytea,
    leased_for bigint DEFAULT 0 NOT NULL,
    leased_ms bigint DEFAULT 0 NOT NULL
);
CREATE TABLE orbit_recorded.journals (
    id bytea NOT NULL,
    number bigint,
    span bigint,
    reply bytea
);
CREATE TABLE orbit_recorded.records (
    id bytea NOT NULL,
    epoch bigint,
    version bigint,
    state bytea,
    actor bytea
);
CREATE TABLE orbit_recorded.repeated (
    id bytea NOT NULL,
    span bigint,
    answers bytea
);
CREATE TABLE orbit_recorded.store (
    id bigint NOT NULL,
    version bigint,
    uuid text,
    is_open boolean,
    importer text,
    records bigint,
    calls bigint,
    parked bigint,
    count_ms bigint,
    expire_ms bigint,
    clock_ms bigint,
    ticked_ms bigint
);
CREATE TABLE orbit_recorded.transactions (
    id bytea NOT NULL,
    entry bigint,
    span bigint,
    result bytea
);
INSERT INTO orbit_recorded.calls VALUES (281474976710657, 1798275281586001, '\x4163636f756e743a733a616c696365', '\x313739383237353238313436383030312d322d30204163636f756e743a733a616c696365203135', 1583024400470, '\x4163636f756e743a733a616c696365', '\x0a14313739383237353238313436383030312d322d30120f4163636f756e743a733a6361726f6c1a04626f6f6b22055b2237225d28d6d0ed9c892e388180808080804048d6d0ed9c892e', 0, 0);
INSERT INTO orbit_recorded.calls VALUES (281474976841729, 1798275281617001, '\x4163636f756e743a733a626f62', '\x313739383237353238313533373030312d312d30204163636f756e743a733a626f62203133', 17351020800518, '\x4163636f756e743a733a626f62', '\x0a14313739383237353238313533373030312d312d30120f4163636f756e743a733a6361726f6c1a04626f6f6b22085b2231303030225d2886d4b9cbfdf80338818088808080404886d4b9cbfdf803', 0, 0);
INSERT INTO orbit_recorded.journals VALUES ('\x2864656661756c743a6f6e65292f31363231303133323939323035393938', 6, 5994250, '\x08e980fabad9f09803');
INSERT INTO orbit_recorded.records VALUES ('\x4163636f756e743a733a616c696365', 1798275281468001, 3, '\x7b2262616c616e6365223a2236302e3235222c22656e7472696573223a5b7b22646179223a22323032302d30322d3239222c22616d6f756e74223a223130302e3530227d2c7b22646179223a22323032302d30322d3239222c22616d6f756e74223a222d34302e3235227d5d7d', '\x4163636f756e743a733a616c696365');
INSERT INTO orbit_recorded.records VALUES ('\x4163636f756e743a733a626f62', 1798275281537001, 2, '\x7b2262616c616e6365223a2234302e3235222c22656e7472696573223a5b7b22646179223a22323032302d30322d3239222c22616d6f756e74223a2234302e3235227d5d7d', '\x4163636f756e743a733a626f62');
INSERT INTO orbit_recorded.store VALUES (1, 1, '4e631c8e-1819-4e33-baa1-417654145212', true, '', 2, 0, 0, 1798275281652, 1798275291475, 1798275281381, 1798275281381);
INSERT INTO orbit_recorded.transactions VALUES ('\x72656e74', 1798275281548001, 5994250, '\x2234302e323522');
SELECT pg_catalog.setval('orbit_recorded.call_numbers', 281474976841728, true);
ALTER TABLE ONLY orbit_recorded.answers
    ADD CONSTRAINT answers_pkey PRIMARY KEY (id);
ALTER TABLE ONLY orbit_recorded.calls
    ADD CONSTRAINT calls_pkey PRIMARY KEY (id);
ALTER TABLE ONLY orbit_recorded.journals
    ADD CONSTRAINT journals_pkey PRIMARY KEY (id);
ALTER TABLE ONLY orbit_recorded.records
    ADD CONSTRAINT records_pkey PRIMARY KEY (id);
ALTER TABLE ONLY orbit_recorded.repeated
    ADD CONSTRAINT repeated_pkey PRIMARY KEY (id);
ALTER TABLE ONLY orbit_recorded.store
    ADD CONSTRAINT store_pkey PRIMARY KEY (id);
ALTER TABLE ONLY orbit_recorded.transactions
    ADD CONSTRAINT transactions_pkey PRIMARY KEY (id);
CREATE INDEX answers_span ON orbit_recorded.answers USING btree (span);
CREATE INDEX calls_actor_id ON orbit_recorded.calls USING btree (actor_id);
CREATE INDEX calls_due ON orbit_recorded.calls USING btree (at_ms, id) WHERE (at_ms >= 0);
CREATE INDEX calls_name_id ON orbit_recorded.calls USING btree (name_id);
CREATE INDEX repeated_span ON orbit_recorded.repeated USING btree (span);
CREATE INDEX transactions_span ON orbit_recorded.transactions USING btree (span);
