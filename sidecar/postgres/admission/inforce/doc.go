// Package inforce keeps a copy of the rules that a server has loaded. PostgreSQL's views show only what its files say
// now, while the server keeps its former rules after an edit without a reload, and after a reload that failed.
//
// What is always true:
//
//   - The copy changes only after a reload, and only to files that were in place then and that the server can load.
//   - If a file has changed between a reload and its first reading, the copy has each version that was seen, until the
//     server has loaded one for certain.
//   - A login that begins after a reload is judged by what was read after that reload.
//   - The Keeper is the only writer of the record of package loadedfiles.
package inforce
