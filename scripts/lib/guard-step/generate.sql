-- Prints the generated part of a step, from the `difference` of compare.sql. The variables `writer`
-- and `gateway` name a role of each kind. Grants to PUBLIC are left to set_privileges().

-- Functions are created in the order of their names, so a body may call a function that does not exist
-- yet.
\echo 'SET LOCAL check_function_bodies = off;\n'
SELECT rtrim(in_source, E'\n') || E';\n' FROM difference
WHERE is_routine AND aspect = 'definition' AND in_source IS NOT NULL ORDER BY name;
\echo 'SET LOCAL check_function_bodies = DEFAULT;'

CREATE TEMP VIEW missing_grant AS
    SELECT name, (parse_ident(name, false))[2] AS bare_name, grantee
    FROM difference, aclexplode(in_source::aclitem[])
    WHERE is_routine AND aspect = 'privileges'
        AND grantee NOT IN (SELECT had.grantee FROM aclexplode(in_steps::aclitem[]) had);

SELECT format('CALL epoch_guard.allow_added(%s);', string_agg(DISTINCT quote_literal(bare_name), ', '))
FROM missing_grant WHERE grantee = :'writer'::regrole HAVING count(*) > 0;

SELECT $step$DO $$
BEGIN
    PERFORM epoch_guard.allow_gateway(a.grantee::regrole)
    FROM epoch_guard.objects o, aclexplode(o.acl) a
    WHERE o.name = 'begin_call' AND a.grantee NOT IN (0, o.owner);
END $$;$step$
WHERE EXISTS (
    SELECT name FROM missing_grant WHERE grantee = :'gateway'::regrole
    EXCEPT SELECT name FROM missing_grant WHERE grantee = :'writer'::regrole);
