-- The table `difference`: where this database, built from the migration steps, differs from one
-- built from the guard's source. The file source.copy has the source's `description`.
\ir describe.sql

CREATE TEMP TABLE source (LIKE description);
\copy source FROM source.copy

CREATE TEMP TABLE difference AS
    SELECT kind, name, aspect, source.value AS in_source, steps.value AS in_steps,
        kind IN ('function', 'procedure') AS is_routine
    FROM source FULL JOIN description steps USING (kind, name, aspect)
    WHERE source.value IS DISTINCT FROM steps.value;

-- The report has one line for each object that differs.
CREATE TEMP VIEW report AS
    SELECT format('  %s %s: %s', kind, name, CASE
            WHEN bool_or(aspect = 'existence' AND in_steps IS NULL) THEN 'only in the source'
            WHEN bool_or(aspect = 'existence') THEN 'only in the steps'
            ELSE 'differs in ' || string_agg(aspect, ', ' ORDER BY aspect) END) AS line,
        is_routine
    FROM difference GROUP BY kind, name, is_routine;
