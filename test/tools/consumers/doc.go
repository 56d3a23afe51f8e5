// Package consumers has real consumers of logical replication follow a cluster through its replication slots, while
// leadership is handed over and the leader is killed: subscriptions of each version of PostgreSQL, and programs on
// psycopg2, pgJDBC, npm's pg-logical-replication and pgwire, Conduit's connector and pg_recvlogical.
//
// A program gets a URL, creates its slot, and prints "ready" and then "CLIENT NUMBER" for each row of table appended.
// One that also gets a directory keeps its position there, and is started again whenever it ends. It prints
// "interrupted" and ends when it first meets row "63 30000", which is in the middle of a large transaction.
package consumers
