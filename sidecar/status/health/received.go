package health

import "strings"

// Received returns the kinds of the problems that a sidecar has sent as codes.
func Received(codes []string) (kinds Kinds) {
	for _, code := range codes {
		kinds = append(kinds, Kind(code))
	}
	return kinds
}

// OfJoining returns the kinds of a region that has not joined yet. It refuses questions, with only a text.
func OfJoining(refusal string) Kinds {
	if strings.Contains(refusal, "loading an image from") {
		return Kinds{NotJoined, Seeding}
	}
	return Kinds{NotJoined}
}
