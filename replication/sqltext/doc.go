// Package sqltext has the one lexer of SQL text, and the one way to quote a string constant. It splits
// scripts, hides constants, and finds out what a text may do to a session: which custom settings it
// names, whether it may make one whose name is not in the text, which routines it may call (calls.go), and
// which of its changes can be repeated in another session (steps.go).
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
