// Package rules tests the rules in CONTRIBUTING.md that a program can read off the sources: the rules for tests, and the style of comments and
// lines. It also tests that only package pgsession opens sessions, that no gate outlives its release, and that the lists of test folders and
// of make's targets are complete.
package rules
