package seeding

import (
	"encoding/json"
	"fmt"

	"quorate/paxosgroup"
)

// Earlier has the logs that a database needs from before its own position, because a transaction that commits
// later has pieces there. Each base is encoded.
type Earlier map[paxosgroup.GroupID][]byte

// Encode returns it as the manifest of an image has it; nil if it is empty.
func (e Earlier) Encode() ([]byte, error) {
	if len(e) == 0 {
		return nil, nil
	}
	return json.Marshal(e)
}

func decodeEarlier(encoded []byte) (e Earlier, err error) {
	if len(encoded) > 0 {
		err = json.Unmarshal(encoded, &e)
	}
	return e, err
}

// LogBases returns where the logs must begin for replay to go on from the image.
func (l *Image) LogBases() (Bases, error) {
	all, err := l.Bases()
	if err != nil {
		return nil, err
	}
	for group, encoded := range l.earlier {
		if all[group], err = paxosgroup.DecodeBase(encoded); err != nil {
			return nil, fmt.Errorf("image of region %s: %w", l.From, err)
		}
	}
	return all, nil
}
