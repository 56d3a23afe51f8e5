// Package sqltext has the one lexer of SQL text, the one analysis of what a text may do, and the one way to quote a string
// constant. It also splits scripts, hides constants, and finds the changes of a session that can be repeated in another (steps.go).
//
// An [Analysis] answers each question at its first asking:
//
//   - words.go searches for words without the lexer, which spares a plain request the other parts.
//   - effects.go finds the custom settings that the text names, and whether it may make one whose name it does not show.
//   - calls.go finds the names by which it may call a routine or fire a trigger; names.go has their digests and sets.
//   - works.go and queries.go find what each statement reads, writes and calls, and mark what is doubtful. Refusals take the
//     certain uses, and waits take all.
//   - dynamic.go follows the strings that EXECUTE runs.
//
// All parts reach DO blocks and other strings that may run through one descent (pieces.go), which says how certain it is that
// each runs. The time is linear in the length of a text, and the depth is bounded.
//
// PostgreSQL cannot list custom settings, so the gateway needs their names to move a session. Every
// answer about a session errs on one side only: a name too many costs a lookup, and a doubt ends a session
// that might have moved. Text is split into tokens as PostgreSQL's lexer does it, with and without
// standard_conforming_strings, and string constants are read as SQL too, because they may be run.
//
// textform.go has the settings under which values are written as text and read again.
//
// The package has no state and does no I/O.
package sqltext
