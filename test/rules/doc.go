// Package rules tests those rules for tests in CONTRIBUTING.md that a program can read off the
// sources, that only package pgsession opens sessions, that no gate outlives its release, and that the lists of test folders and of make's targets are complete.
package rules
