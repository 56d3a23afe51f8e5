package health

import "strings"

// Versions without codes decide by these words of another region, so they stay in its messages.
const (
	SaysReplayHeld = "replay waits at a schema change until this region has sent an image"
	SaysUnseedable = "this region cannot be re-seeded"
)

// phrases are what those versions say for the kinds on which other regions act. No other decision rests on the text of another region's HEALTH.
var phrases = []struct {
	kind Kind
	text string
}{
	{Unseedable, SaysUnseedable},
	{ServerTooOld, "upgrade this one first"},
	{StaleIndexes, "this region is not elected and gives no copy until indexes are rebuilt"},
	{ReplayHeld, SaysReplayHeld},
	{Seeding, "loading an image from"},
}

// Received returns the kinds of the problems that a sidecar has sent as codes and as text. If its version
// sends no codes, they are those that the text shows, and Unclassified for whatever else it may hold.
func Received(codes []string, text string) (kinds Kinds) {
	for _, code := range codes {
		kinds = append(kinds, Kind(code))
	}
	if len(kinds) > 0 || text == "" || text == allWell {
		return kinds
	}
	for _, p := range phrases {
		if strings.Contains(text, p.text) {
			kinds = append(kinds, p.kind)
		}
	}
	return append(kinds, Unclassified)
}

// OfJoining returns the kinds of a region that has not joined yet. In every version it refuses questions, with only a text.
func OfJoining(refusal string) Kinds {
	if Received(nil, refusal).Has(Seeding) {
		return Kinds{NotJoined, Seeding}
	}
	return Kinds{NotJoined}
}
