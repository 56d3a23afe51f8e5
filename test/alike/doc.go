// Package alike tests the casts and functions whose results followers compute themselves: each must give the same on the
// oldest and on the newest version of PostgreSQL. The lists are those of rewrites.sql and generated.sql in replication/catalog.
package alike
