// Package upgrade replaces the released programs of a cluster by those of this tree. The previous release is
// replaced region by region, while clients write. Each older one is replaced with all sidecars stopped, and must be
// refused while it runs. Without -upgrade.release only the oldest and the last two releases are tested. The package
// also replaces PostgreSQL by a newer major version, if micromamba can install one.
//
// It builds the released programs from the project's history, once on each machine, and
// keeps them in the user's cache directory. In a clone without that commit the test cannot
// run; it says so, and how to fetch the commit. With CI=true it fails then.
package upgrade
