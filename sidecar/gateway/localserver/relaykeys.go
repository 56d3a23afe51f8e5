package localserver

import (
	"slices"
	"sync"

	"quorate/sidecar/postgres/pgwire"
)

// relayKeys are the keys of the sessions that this sidecar relays for other regions. The zero value has none.
type relayKeys struct {
	mu      sync.Mutex
	secrets map[uint32][]string // by process. A session from the pool may begin before its former relay has ended.
}

// add notes a session until remove is called.
func (k *relayKeys) add(key pgwire.CancelKey) (remove func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.secrets == nil {
		k.secrets = make(map[uint32][]string)
	}
	k.secrets[key.Process] = append(k.secrets[key.Process], key.Secret)
	return func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		at := slices.Index(k.secrets[key.Process], key.Secret)
		if k.secrets[key.Process] = slices.Delete(k.secrets[key.Process], at, at+1); len(k.secrets[key.Process]) == 0 {
			delete(k.secrets, key.Process)
		}
	}
}

// has reports whether a session is relayed. An older gateway gives no secret.
func (k *relayKeys) has(process uint32, secret string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.ContainsFunc(k.secrets[process], func(known string) bool { return secret == "" || secret == known })
}
