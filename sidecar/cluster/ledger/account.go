package ledger

import (
	"fmt"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Account records what became of one incarnation's commits in one log.
type Account struct {
	Group paxosgroup.GroupID

	Effective entry.LSN  // every own commit that ends at or below it is effective
	Own       OwnCommits // the effective commits, to recognise redelivered ones
	Repaired  entry.LSN  // commits up to here that are not effective were undone

	Unproposed bool              // some captured commits were not proposed
	ProposedIn paxosgroup.Ballot // the last term in which a commit was proposed
	ProposedAs uint64            // the number of that commit in that term

	uncounted int // captured commits for which the ledger had no room
}

// NewAccount returns the account of a log that was truncated after the own commit that ends
// at cut; 0 if it has lost none.
func NewAccount(group paxosgroup.GroupID, cut entry.LSN) Account {
	return Account{Group: group, Effective: cut, Own: OwnCommits{cut: cut}}
}

// Learn records an own commit that is effective in a slot.
func (a *Account) Learn(slot paxosgroup.Slot, h entry.Header) {
	if h.EndLSN <= a.Effective {
		panic(fmt.Sprintf("slot %d: own commit at %s is effective after that at %s", slot, h.EndLSN, a.Effective))
	}
	a.Effective = h.EndLSN
	a.Own.Add(slot, h)
}

// Judged returns the end of the last commit that is known to be effective or undone.
func (a *Account) Judged() entry.LSN { return max(a.Effective, a.Repaired) }

// InFlight reports whether a commit that was proposed in a term has no outcome yet, given the
// current term of the log and the number of its last effective entry. A new stream would
// deliver that commit again, and it could be in the term twice.
func (a *Account) InFlight(term, current paxosgroup.Ballot, number uint64) bool {
	return !term.IsZero() && a.ProposedIn == term && current == term && number < a.ProposedAs
}

// StartOver forgets the commits that were not proposed, because a new stream delivers them again.
func (a *Account) StartOver() { a.Unproposed, a.uncounted = false, 0 }
