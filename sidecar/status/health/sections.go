package health

import (
	"cmp"
	"errors"
)

// Section is the anchor of a section of the runbook. Each kind has one. A problem names another section if its
// kind has several causes with different remedies.
type Section string

// The sections for such causes. The runbook's table needs a row with the kind's code that links to each of them.
var (
	ServerNotFit     = defineCause(OutOfService, "#the-server-is-not-fit")
	AwayTooLong      = defineCause(OutOfService, "#a-region-was-away-too-long")
	ForeignServer    = defineCause(OutOfService, "#the-server-belongs-to-another-region")
	ForeignTables    = defineCause(OutOfService, "#the-database-holds-other-tables")
	NotUpgraded      = defineCause(OutOfService, "#an-upgrade-is-incomplete")
	RowTooLarge      = defineCause(Divergent, "#a-row-is-too-large")
	Undecodable      = defineCause(Divergent, "#postgresql-cannot-decode-a-transaction")
	LargerThanTheLog = defineCause(Divergent, "#a-transaction-is-too-large")
	OtherHistory     = defineCause(Backup, "#the-archive-holds-another-history")
	ImageNeeded      = defineCause(Backup, "#the-backups-need-an-image")
	StoreProblem     = defineCause(Backup, "#the-backup-store-has-a-problem")
)

// The sections for findings of paxosctl doctor that have no kind, because HEALTH does not show them.
const (
	NoRestoreVerified Section = "#no-restore-was-verified"
	Discarded         Section = "#transactions-were-discarded"
)

var causes = map[Kind][]Section{}

func defineCause(kind Kind, section Section) Section {
	causes[kind] = append(causes[kind], section)
	return section
}

// Runbook returns the link for a problem, from the root of the manual's repository. If the problem names no section,
// the kind's section applies. The link is empty for a finding that has neither a kind nor a section.
func Runbook(kind Kind, section Section) string {
	if kind == "" && section == "" {
		return ""
	}
	return "docs/troubleshooting.md" + string(cmp.Or(section, kind.definition().section))
}

// In returns the problem with the section that explains it.
func (p Problem) In(section Section) Problem {
	p.Section = section
	return p
}

type explainedError struct {
	error
	section Section
}

func (e *explainedError) Unwrap() error { return e.error }

// Explain attaches a section to an error, which keeps its text. SectionOf finds the section again.
func Explain(err error, section Section) error { return &explainedError{err, section} }

// SectionOf returns the section that Explain has attached to an error in the tree of err, or an empty one.
func SectionOf(err error) Section {
	if explained, ok := errors.AsType[*explainedError](err); ok {
		return explained.section
	}
	return ""
}
