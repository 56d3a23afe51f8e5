package recovery

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"quorate/backup"
)

// Options are the operator's choices.
type Options struct {
	Lost         []string `json:"lost"`
	WithoutStore bool     `json:"without_store"`
	// SequenceMargin is how many values each sequence skips.
	SequenceMargin int64 `json:"sequence_margin"`
	// FromDatabase is the region whose database becomes the cluster's, whatever it has committed; empty: none.
	FromDatabase string `json:"from_database,omitempty"`

	unattended bool // the region itself has begun the recovery
}

// Summary is a plan as the operator sees and accepts it. The field names are stable.
type Summary struct {
	Cluster   string `json:"cluster"`
	ClusterID string `json:"cluster_id"`
	Options
	Survivors  []Survivor `json:"survivors"`
	Shards     []Shard    `json:"shards"`
	Store      string     `json:"store,omitempty"`
	Record     bool       `json:"cluster_record"`
	Durability int        `json:"durability_regions"` // afterwards
	Warnings   []string   `json:"warnings,omitempty"`
	// Deposed are the regions with a database, if each may hold commits that the log lacks. Nothing could repair them.
	Deposed string `json:"deposed,omitempty"`
	// Absent are the members that take no part in an adoption, and join again later.
	Absent []string `json:"absent,omitempty"`
	// Risks say in which ways an adopted database may contradict what clients were told.
	Risks []string `json:"risks,omitempty"`
	// LedLast is the region that has led main last, if that is not the adopted one.
	LedLast string `json:"led_last,omitempty"`
	// Unapplied counts the slots that the adopted database has yet to replay.
	Unapplied uint64 `json:"unapplied,omitempty"`
	// Choices are the databases of all regions that answer, in the order of what they lose. Best is the region of the first.
	Choices []Choice `json:"choices,omitempty"`
	Best    string   `json:"best,omitempty"`
}

// Loss says what the operator must accept; empty: nothing that was acknowledged is lost.
func (s *Summary) Loss() string {
	if s.FromDatabase == "" {
		return fmt.Sprintf("commits that only %s have will be lost", strings.Join(s.Lost, ", "))
	}
	return strings.Join(s.Risks, "; ")
}

// Survivor is a member of the recovered cluster.
type Survivor struct {
	Region string `json:"region"`
	Kind   string `json:"kind"`
	Seeded string `json:"seeded,omitempty"` // why its database is replaced
}

// Shard says what stays of a shard's log.
type Shard struct {
	Name      string    `json:"name"`
	Slot      uint64    `json:"slot"`               // the last that stays
	Committed time.Time `json:"committed,omitzero"` // the last transaction that stays
	Uncertain int       `json:"uncertain"`          // transactions that stay, and may not have been acknowledged
	FromStore uint64    `json:"from_store"`         // slots
	GivenUp   uint64    `json:"given_up"`           // slots after Slot, up to the last that a survivor holds
	// Orphans is a command for psql that lists the rows whose parents main has lost; empty: there are none.
	Orphans string `json:"orphans,omitempty"`
}

func (s *Summary) clusterID() (uint64, error) {
	id, err := strconv.ParseUint(s.ClusterID, 16, 64)
	if err != nil {
		return 0, fmt.Errorf("the plan names no cluster: %w", err)
	}
	return id, nil
}

func (s *Summary) survivors() (regions []string) {
	for _, r := range s.Survivors {
		regions = append(regions, r.Region)
	}
	return regions
}

// covers reports whether s has the survivors of accepted, keeps at least its slots, and replaces or
// risks no further database.
func (s *Summary) covers(accepted *Summary) bool {
	if s.Deposed != "" && s.Deposed != accepted.Deposed {
		return false
	}
	for _, was := range accepted.Shards {
		if !slices.ContainsFunc(s.Shards, func(is Shard) bool { return is.Name == was.Name && is.Slot >= was.Slot }) {
			return false
		}
	}
	if s.FromDatabase != "" { // all other databases are replaced, whichever regions answer
		return !slices.ContainsFunc(s.Risks, func(risk string) bool { return !slices.Contains(accepted.Risks, risk) })
	}
	return slices.EqualFunc(s.Survivors, accepted.Survivors, func(is, was Survivor) bool {
		return is.Region == was.Region && (is.Seeded == "" || was.Seeded != "")
	})
}

// Kept returns a line for each shard, and more for those that need a remark.
func (s *Summary) Kept() (lines []string) {
	for _, shard := range s.Shards {
		line := fmt.Sprintf("%s: kept up to slot %d", shard.Name, shard.Slot)
		if !shard.Committed.IsZero() {
			line += ", last commit " + backup.FormatTime(shard.Committed)
		}
		lines = append(lines, line)
		if shard.FromStore > 0 {
			lines = append(lines, fmt.Sprintf("  slots from the backup store: %d", shard.FromStore))
		}
		if shard.Uncertain > 0 {
			lines = append(lines, fmt.Sprintf("  commits that are kept, but may not have been acknowledged: %d", shard.Uncertain))
		}
		if shard.GivenUp > 0 {
			lines = append(lines, fmt.Sprintf("  later entries, up to slot %d, are given up: they follow some that no survivor has", shard.Slot+shard.GivenUp))
		}
		if shard.Orphans != "" {
			lines = append(lines, "  its rows may refer to rows that main has lost, so its foreign keys to main become NOT VALID; list these rows in psql afterwards:", "    "+shard.Orphans)
		}
	}
	return lines
}

// planPrefix begins the line of a plan's text that apply reads.
const planPrefix = "plan: "

// Text returns the plan for people, with a last line for ParseSummary.
func (s *Summary) Text() string {
	var survivors []string
	for _, r := range s.Survivors {
		survivors = append(survivors, fmt.Sprintf("%s (%s)", r.Region, r.Kind))
	}
	lost := strings.Join(s.Lost, ", ")
	lines := append([]string{fmt.Sprintf("cluster %s, id %s", s.Cluster, s.ClusterID), "survivors: " + strings.Join(survivors, ", ")}, s.Kept()...)
	if s.FromDatabase == "" {
		lines = append(lines, fmt.Sprintf("whatever %s acknowledged after that is lost", lost))
	} else {
		lines = append(lines, s.adoptionText()...)
	}
	if s.Store != "" && s.WithoutStore {
		lines = append(lines, "the backup store was not read")
	}
	for _, r := range s.Survivors {
		if r.Seeded != "" {
			lines = append(lines, fmt.Sprintf("the database of %s is replaced by a copy: %s", r.Region, strings.Join(strings.Fields(r.Seeded), " ")))
		}
	}
	lines = append(lines, s.Warnings...)
	if s.Deposed != "" {
		warning := "%s has the only database, and led until another region succeeded it. If a COMMIT was waiting there, it stays"
		if strings.Contains(s.Deposed, ",") {
			warning = "%s have the only databases, and led until other regions succeeded them. If a COMMIT was waiting in each, they stay"
		}
		lines = append(lines,
			fmt.Sprintf("WARNING: "+warning+" closed after this recovery", s.Deposed),
			fmt.Sprintf("  to go on with what is in %s instead, stop any other survivors, add them to --lost, and plan with --without-store", s.Deposed))
		if s.Store != "" {
			lines = append(lines, fmt.Sprintf("  to go on with what the store has, also after this recovery: "+
				"quorate restore --from %s --cluster-id %s --latest --all-databases, as a new cluster (docs/guides/backups.md#a-new-cluster)", s.Store, s.ClusterID))
		}
	}
	encoded, _ := json.Marshal(s) // it has only strings, numbers and times
	effects := "replication slots are lost; the change feed begins again"
	if lost == "" {
		effects = "replication slots are lost; the change feed gets a gap; the backup store gets a new archive"
	}
	if s.SequenceMargin > 0 {
		effects = fmt.Sprintf("each sequence skips up to %d values; %s", s.SequenceMargin, effects)
	}
	lines = append(lines, effects)
	if lost != "" {
		lines = append(lines, fmt.Sprintf("switch %s off before you go on: together they could still take writes", lost))
	}
	return strings.Join(append(lines, planPrefix+base64.RawURLEncoding.EncodeToString(encoded), ""), "\n")
}

func (s *Summary) adoptionText() (lines []string) {
	lines = []string{fmt.Sprintf("the database of %s becomes the cluster's, with the commits that the log lacks", s.FromDatabase)}
	if s.Unapplied > 0 {
		lines = append(lines, fmt.Sprintf("it then replays the log's last slots, %d of them; if an entry does not fit, replay stops: then adopt another database, or use paxosctl replay skip", s.Unapplied))
	}
	if len(s.Risks) == 0 {
		lines = append(lines, "no acknowledged commit is lost")
	}
	for _, risk := range s.Risks {
		lines = append(lines, "WARNING: "+risk)
	}
	if len(s.Choices) > 0 {
		lines = append(lines, "the databases, the best one first:")
	}
	for _, choice := range s.Choices {
		lines = append(lines, "  "+choice.String())
	}
	if own := slices.IndexFunc(s.Choices, func(c Choice) bool { return c.Region == s.FromDatabase }); own > 0 && s.Choices[own].harm > harmless {
		lines = append(lines, fmt.Sprintf("prefer the database of %s: plan with --from-database %[1]s", s.Best))
	}
	if len(s.Absent) > 0 {
		lines = append(lines, fmt.Sprintf("no answer from %s: each joins again, and is seeded, when it is back", strings.Join(s.Absent, ", ")))
	}
	return lines
}

// ParseSummary reads a plan as text or as JSON.
func ParseSummary(text []byte) (*Summary, error) {
	text = bytes.TrimSpace(text)
	if encoded, ok := bytes.CutPrefix(text[bytes.LastIndexByte(text, '\n')+1:], []byte(planPrefix)); ok {
		text, _ = base64.RawURLEncoding.AppendDecode(nil, encoded) // what is cut short is no JSON
	}
	s := &Summary{}
	if json.Unmarshal(text, s) != nil || len(s.Lost) == 0 && s.FromDatabase == "" || len(s.Survivors) == 0 || len(s.Shards) == 0 || s.SequenceMargin < 0 {
		return nil, errors.New("it is not the complete output of paxosctl recover plan")
	}
	return s, nil
}
