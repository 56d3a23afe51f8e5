// Package upgrade replaces the released programs of a cluster by those of this tree,
// region by region, while clients write, and takes regions back before the last one is
// upgraded. Likewise it replaces PostgreSQL by a newer major version, if
// micromamba can install one. It begins with the seven released commits; without -upgrade.release only
// with the first and the newest.
//
// It builds the released programs from the project's history, once on each machine, and
// keeps them in the user's cache directory. In a clone without that commit the test cannot
// run; it says so, and how to fetch the commit. With CI=true it fails then.
package upgrade
