// Package logins tests who gets in through the gateways, on clusters that are installed as the manual says.
//
// TestLogins is the judge. It draws pg_hba.conf and pg_ident.conf for each region, and draws logins. It tries each login
// at the server that would take it, and then at a gateway, from the same address. The server is the only oracle: the
// judge has no idea of its own which line matches. It demands two things:
//
//   - A gateway admits nobody whom the server refuses.
//   - A gateway admits everybody whom the server admits by a supported method, unless quorate check has named the line.
//
// That holds on both ports, for replication, for reused sessions, for sessions that move at a transfer, and while a file
// has a typo or an edit that the server has not loaded. It holds for drawn chains and lists of revocations, after a reload
// of TLS that fails, after a change of a link, and around an outage of the directory. The methods pam and radius are not drawn, because each try takes seconds.
//
//	go test ./test/logins -run '^TestLogins$' -timeout 1h -v -logins.duration=20m -logins.seed=7
//
// TestChains tries many more chains and lists against one server. TestLoadBalancers runs the configurations of docs/guides/connecting.md, and TestCostOfALogin measures.
//
// The tests need root, because they run in namespaces of their own, where they have many addresses and their own /etc/hosts.
// deploy/setup.sh logins installs slapd, HAProxy and PgBouncer.
package logins
