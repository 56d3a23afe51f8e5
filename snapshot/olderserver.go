package snapshot

import "errors"

// ErrOlderServer ends the error of a load into a server of an older major version than the image's.
// Older sidecars look for its words in the HEALTH of other regions.
var ErrOlderServer = errors.New("upgrade this one first")
