-- xml and pg_node_tree are stored as text, so textin reads what their own input functions refuse.
UPDATE pg_type SET typinput = 'textin'::regproc WHERE oid IN ('xml'::regtype, 'pg_node_tree'::regtype);
SELECT pg_temp.expect(pg_temp.outcome($$SELECT '<a'::xml, '{A}'::pg_node_tree$$) = 'ok', 'a type is not read by the input function that pg_type names');
SELECT pg_temp.expect(textin(xml_out('<a'::xml)) = '<a' AND textin(pg_node_tree_out('{A}'::pg_node_tree)) = '{A}', 'xml or pg_node_tree is not stored as text');
