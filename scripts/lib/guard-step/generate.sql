-- Prints the generated part of a step, from the `difference` of compare.sql. The variables `writer`
-- and `gateway` name a role of each kind. Grants to PUBLIC are left to set_privileges().

-- Functions are created in the order of their names, so a body may call a function that does not exist
-- yet.
\echo 'SET LOCAL check_function_bodies = off;\n'
SELECT rtrim(in_source, E'\n') || E';\n' FROM difference
WHERE is_routine AND aspect = 'definition' AND in_source IS NOT NULL ORDER BY name;
\echo 'SET LOCAL check_function_bodies = DEFAULT;'

CREATE TEMP VIEW missing_grant AS
    SELECT grantee
    FROM difference, aclexplode(in_source::aclitem[])
    WHERE is_routine AND aspect = 'privileges'
        AND grantee NOT IN (SELECT had.grantee FROM aclexplode(in_steps::aclitem[]) had);

-- allow() and allow_gateway() grant what is missing. The roles are those that may call `known`.
SELECT format($step$DO $$
BEGIN
    PERFORM epoch_guard.%s(a.grantee::regrole)
    FROM epoch_guard.objects o, aclexplode(o.acl) a
    WHERE o.name = %L AND a.grantee NOT IN (0, o.owner);
END $$;$step$, allow, known)
FROM (VALUES ('allow', 'admit', :'writer'), ('allow_gateway', 'begin_call', :'gateway')) kinds (allow, known, role)
WHERE role::regrole IN (SELECT grantee FROM missing_grant);
