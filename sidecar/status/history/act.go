package history

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"time"
	"unicode"
)

// Act is one run of a command that changes something. Its JSON field names are stable.
type Act struct {
	ID       string    `json:"id"`
	Revision uint64    `json:"revision"`
	Time     time.Time `json:"time"`   // when it began
	Region   string    `json:"region"` // that was asked

	// From the caller's certificate; empty without TLS.
	Name string `json:"name"`
	Role string `json:"role"`

	// As the caller reports them.
	Client  string `json:"client"` // USER@HOST
	Command string `json:"command"`
	Reason  string `json:"reason"`

	Call    string  `json:"call"` // the first method that the region served for it
	Outcome Outcome `json:"outcome"`
	Error   string  `json:"error"`
}

// Outcome is how an act has ended.
type Outcome string

// The outcomes.
const (
	Running Outcome = "running"
	Done    Outcome = "done"
	Failed  Outcome = "failed"  // or refused; see Act.Error
	Unknown Outcome = "unknown" // the caller or the sidecar went away first
)

func compare(a, b Act) int { return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.ID, b.ID)) }

// textBytesMax limits each text of an act.
const textBytesMax = 1000

// printable returns a text that is short, on one line, and safe for a terminal and for PostgreSQL.
func printable(text string) string {
	if len(text) > textBytesMax {
		text = strings.ToValidUTF8(text[:textBytesMax], "") + "…"
	}
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

func encode(acts []Act) []byte {
	b, err := json.Marshal(acts)
	if err != nil {
		panic(fmt.Sprintf("history: encode: %v", err)) // it has only strings, numbers and times that were decoded or read from the clock
	}
	return b
}

// Decode reads a JSON array of acts. No bytes are no acts.
func Decode(b []byte) (acts []Act, err error) {
	if len(b) == 0 {
		return nil, nil
	}
	if err := json.Unmarshal(b, &acts); err != nil {
		return nil, fmt.Errorf("decode the history: %w", err)
	}
	return acts, nil
}
