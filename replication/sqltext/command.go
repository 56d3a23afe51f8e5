package sqltext

import (
	"slices"
	"strings"
)

// Command is what a statement does to its transaction.
type Command uint8

// The commands.
const (
	// Other does not end a transaction block. Outside one it may run several transactions, as CALL does.
	Other Command = iota
	// Data is a query or a change of rows. It is within one transaction.
	Data
	// OfDatabase creates, alters or drops a database.
	OfDatabase
	// Begin opens a transaction block.
	Begin
	// Commit and Rollback end the transaction and begin no other.
	Commit
	Rollback
	// Tangled may end the transaction in another way: AND CHAIN, PREPARE TRANSACTION, or a text that
	// has two readings.
	Tangled
)

// Ends reports whether the command may end a transaction block.
func (c Command) Ends() bool { return c >= Commit }

// Commands returns those of a query string, in their order.
func Commands(text string) []Command {
	all := commands(lex(text, false))
	if strings.Contains(text, `\`) {
		if escaped := commands(lex(text, true)); !slices.Equal(all, escaped) {
			return []Command{Tangled}
		}
	}
	return all
}

func commands(ts tokens) (all []Command) {
	for _, s := range ts.statements() {
		all = append(all, s.command())
	}
	return all
}

func (ts tokens) command() Command {
	first, rest := ts[0], ts[1:]
	if rest.at(0).isAny("work", "transaction") {
		rest = rest[1:]
	}
	plain := len(rest) == 0 || len(rest) == 3 && rest[0].is("and") && rest[1].is("no") && rest[2].is("chain")
	switch commits, aborts := first.isAny("commit", "end"), first.isAny("rollback", "abort"); {
	case commits && plain:
		return Commit
	case aborts && plain:
		return Rollback
	case aborts && rest[0].is("to"):
		return Other
	case commits, aborts, first.is("prepare") && ts.at(1).is("transaction"):
		return Tangled
	case first.isAny("begin", "start"):
		return Begin
	case first.isAny("select", "insert", "update", "delete", "merge", "with", "values", "table", "("):
		return Data
	case ts.isOfDatabase():
		return OfDatabase
	}
	return Other
}
