// Package fixes lists the commands for operators that differ from one kind of installation to another. A [Fix] is a
// [Kind] with arguments. Package site prints it for a pod, and package sandbox for a sandbox. SQL, and commands that
// are the same everywhere, need no kind.
//
// A fix travels as its text for the usual installation on a machine: in findings, in JSON, and within errors and lines
// of the log. Released sidecars send and expect that text. [Replace] and [Leading] turn it into a Fix again.
//
// What is always true:
//
//   - One template writes the text of a kind and reads it, so the two cannot disagree.
//   - The text of a released kind does not change, because regions of two releases read each other's findings. Another
//     text is another kind.
//   - A text that is no fix of a known kind stays as it is.
package fixes
