-- The state of this server and database that no event trigger tells of, for State in
-- state.go. It runs on every version of PostgreSQL: columns that only some have are read
-- through to_jsonb. It calls no function that looks up a role by itself, as pg_get_userbyid
-- does: these do not see what the snapshot has of commits that still wait.
-- The parameter is null, or has the names of the roles whose attributes, memberships and settings are wanted.
WITH roles AS (
    SELECT * FROM (
        SELECT a.*, a.oid = 10 OR a.rolname = coalesce((SELECT o.rolname FROM pg_namespace n JOIN pg_authid o ON o.oid = n.nspowner WHERE n.nspname = 'quorate'), session_user) AS own,
               $1::text[] IS NULL OR a.rolname = ANY ($1) AS wanted
          FROM pg_authid a WHERE a.oid >= 16384 OR a.oid = 10) a WHERE a.own OR a.wanted),
here AS (SELECT d.* FROM pg_database d WHERE d.datname = current_database()),
memberships AS (
    SELECT o.rolname AS role, r.rolname AS member, g.rolname AS grantor, m.member < 16384 AND m.member <> 10 AND m.roleid < 16384 AS predefined,
           jsonb_build_object('role', o.rolname, 'member', r.rolname, 'grantor', g.rolname, 'admin', m.admin_option,
                              'inherit', to_jsonb(m)->'inherit_option', 'set', to_jsonb(m)->'set_option') AS membership
      FROM pg_auth_members m JOIN pg_authid r ON r.oid = m.member JOIN pg_authid o ON o.oid = m.roleid
      LEFT JOIN pg_authid g ON g.oid = m.grantor AND g.oid <> 10
     WHERE $1 IS NULL OR r.rolname = ANY ($1) OR m.member < 16384 AND m.member <> 10 AND m.roleid < 16384),
settings AS (
    SELECT s.setrole, s.setdatabase, r.rolname, c.setting FROM pg_db_role_setting s LEFT JOIN roles r ON r.oid = s.setrole,
           LATERAL (SELECT array_agg(v ORDER BY v) AS setting FROM unnest(s.setconfig) v WHERE v !~ '^(quorate[.](?!shard=)|DEFAULT_TRANSACTION_READ_ONLY=)') c
     WHERE c.setting IS NOT NULL AND (s.setrole = 0 OR r.wanted))
SELECT jsonb_build_object(
    'roles', (SELECT coalesce(jsonb_agg(jsonb_build_object(
            'name', r.rolname, 'own', r.own, 'superuser', r.rolsuper, 'inherit', r.rolinherit, 'createrole', r.rolcreaterole,
            'createdb', r.rolcreatedb, 'login', r.rolcanlogin AND NOT r.own, 'replication', r.rolreplication, 'bypassrls', r.rolbypassrls,
            'connection_limit', r.rolconnlimit, 'valid_until', r.rolvaliduntil AT TIME ZONE 'UTC',
            'verifier', CASE WHEN NOT r.own THEN r.rolpassword END, 'comment', c.description) || coalesce(l.labels, '{}')
        ORDER BY r.rolname), '[]') FROM roles r LEFT JOIN pg_shdescription c ON c.objoid = r.oid AND c.classoid = 'pg_catalog.pg_authid'::regclass
        LEFT JOIN (SELECT s.objoid, jsonb_build_object('labels', jsonb_object_agg(s.provider, s.label)) AS labels FROM pg_shseclabel s
                    WHERE s.classoid = 'pg_catalog.pg_authid'::regclass GROUP BY s.objoid) l ON l.objoid = r.oid),
    'memberships', (SELECT coalesce(jsonb_agg(m.membership ORDER BY m.role, m.member, m.grantor), '[]') FROM memberships m WHERE NOT m.predefined),
    'settings', (SELECT coalesce(jsonb_agg(jsonb_build_object('role', s.rolname, 'here', s.setdatabase <> 0, 'values', s.setting) ORDER BY s.rolname, s.setdatabase), '[]')
        FROM settings s WHERE s.setdatabase IN (0, (SELECT h.oid FROM here h))),
    'quorate_settings', (SELECT coalesce(jsonb_agg(jsonb_build_object('role', r.rolname, 'here', s.setdatabase <> 0, 'values', c.setting) ORDER BY r.rolname, s.setdatabase), '[]')
        FROM pg_db_role_setting s LEFT JOIN roles r ON r.oid = s.setrole, -- see quorateSettings
             LATERAL (SELECT array_agg(v ORDER BY v) AS setting FROM unnest(s.setconfig) v WHERE v ~ '^quorate[.](?!(shard|connection_limit|lent_superuser)=)') c
       WHERE c.setting IS NOT NULL AND (s.setrole = 0 OR r.wanted) AND s.setdatabase IN (0, (SELECT h.oid FROM here h))),
    'server', jsonb_build_object(
        'connection_limit', (SELECT coalesce((SELECT split_part(v, '=', 2)::integer FROM pg_db_role_setting s, unnest(s.setconfig) v -- see LimitSetting
            WHERE h.datconnlimit = 0 AND s.setdatabase = h.oid AND s.setrole = 0 AND v ~ '^quorate[.]connection_limit=-?[0-9]{1,9}$'), h.datconnlimit) FROM here h),
        'predefined', (SELECT jsonb_agg(a.rolname ORDER BY a.rolname) FROM pg_authid a WHERE a.oid < 16384 AND a.oid <> 10),
        'memberships', (SELECT coalesce(jsonb_agg(m.membership ORDER BY m.role, m.member, m.grantor), '[]') FROM memberships m WHERE m.predefined),
        'databases', (SELECT coalesce(jsonb_agg(d.datname ORDER BY d.datname), '[]') FROM pg_database d WHERE d.datname <> current_database()),
        'settings', (SELECT coalesce(jsonb_agg(jsonb_build_object('database', d.datname, 'role', s.rolname, 'values', s.setting) ORDER BY d.datname, s.rolname), '[]')
            FROM settings s JOIN pg_database d ON d.oid = s.setdatabase AND d.datname <> current_database() WHERE s.setrole <> 0)),
    'parameters', (SELECT coalesce(jsonb_agg(jsonb_build_object('name', p.parname, 'privilege', x.privilege_type, 'grantee', coalesce(r.rolname, ''), 'option', x.is_grantable)
        ORDER BY p.parname, r.rolname, x.privilege_type), '[]')
        FROM pg_parameter_acl p, aclexplode(p.paracl) x LEFT JOIN pg_authid r ON r.oid = x.grantee WHERE x.grantee <> 10),
    'owner', (SELECT o.rolname FROM here h JOIN pg_authid o ON o.oid = h.datdba),
    'comment', (SELECT c.description FROM here h JOIN pg_shdescription c ON c.objoid = h.oid AND c.classoid = 'pg_catalog.pg_database'::regclass),
    'labels', (SELECT coalesce(jsonb_object_agg(s.provider, s.label), '{}') FROM here h JOIN pg_shseclabel s ON s.objoid = h.oid AND s.classoid = 'pg_catalog.pg_database'::regclass),
    'privileges', (SELECT coalesce(jsonb_agg(jsonb_build_object('grantor', (SELECT g.rolname FROM pg_authid g WHERE g.oid = x.grantor), 'privilege', x.privilege_type, 'grantee', coalesce(r.rolname, ''), 'option', x.is_grantable)
        ORDER BY r.rolname, x.privilege_type, x.grantor), '[]')
        FROM here h, aclexplode(coalesce(h.datacl, acldefault('d', h.datdba))) x LEFT JOIN pg_authid r ON r.oid = x.grantee),
    'event_triggers', (SELECT coalesce(jsonb_agg(jsonb_build_object(
            'name', e.evtname, 'event', e.evtevent, 'tags', e.evttags, 'function', format('%I.%I', n.nspname, p.proname),
            'owner', (SELECT o.rolname FROM pg_authid o WHERE o.oid = e.evtowner), 'enabled', e.evtenabled)
        ORDER BY e.evtname), '[]')
        FROM pg_event_trigger e JOIN pg_proc p ON p.oid = e.evtfoid JOIN pg_namespace n ON n.oid = p.pronamespace
       WHERE n.nspname <> 'quorate_fence'
         AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_event_trigger'::regclass AND d.objid = e.oid AND d.deptype = 'e')))
