// Package globals carries what a database needs and no event trigger tells of: roles
// with their attributes and password verifiers, memberships, settings of roles and of
// the database, its owner, grants and connection limit, grants on parameters, security labels of roles and of the
// database, and the application's event triggers.
//
// The leader puts the State into the log whenever it changed: of many roles only those that
// have changed, but the whole State once in each term. Every other region makes its server equal to it by the differences.
//
// What always holds:
//
//   - A server's own roles are left alone: the bootstrap superuser, and the role the
//     sidecar connects as. Where another region's is needed here, it is made without
//     LOGIN and without a password; one that is here already keeps them.
//     Only a Topic changes the bootstrap superuser's password or settings.
//   - A role is dropped only if a State had it before, or it was created here since the
//     last one: what exists in one region alone, from before it joined, stays.
//   - Objects follow the role, not its name: a role that was dropped leaves nothing to one
//     that has its name now. Until such a role can be dropped here, it is called
//     quorate_dropped_ and its oid.
//   - A dropped role that cannot be dropped here has no rights. Unless it has objects in the
//     replicated database, it gets such a name too, and is in no State that this region sends.
//   - What cannot be applied is returned as a Problem and left as it is. It never
//     fails the transaction, in which the log is replayed.
//   - Verifiers are in no text: not in a statement, an error, a Problem or what a State
//     prints. PostgreSQL is told to log no statement meanwhile.
//
// Left out: tablespaces, and of local databases all but the settings of roles.
package globals
