// Package sqlcheck does for the SQL that the sidecar installs what the compiler and staticcheck do for
// Go. PostgreSQL looks at a statement of PL/pgSQL only when it runs, so a wrong name in a rare branch
// would show in production.
//
// The tests let plpgsql_check read every installed function, and report the functions that nothing calls.
// They also keep the functions that the sidecar generates, among them the fence, in testdata, so that a
// change of them shows in a diff:
//
//	go test ./test/sqlcheck -rewrite
//
// plpgsql_check is built for the system's PostgreSQL, so the tests start that, whichever server the
// other tests use. `deploy/setup.sh plpgsql_check` installs it.
package sqlcheck
