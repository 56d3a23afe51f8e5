package results

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"

	"quorate/replication/entry"
)

// sealer returns the cipher of one server session. clientKey is the proof of the role's password that both gateways
// have. A server and its backups have only a digest of it.
func sealer(clientKey []byte, tag entry.Tag) cipher.AEAD {
	mac := hmac.New(sha256.New, clientKey)
	mac.Write([]byte("quorate result " + tag.String()))
	block, err := aes.NewCipher(mac.Sum(nil))
	if err != nil {
		panic(err) // the key has a valid length
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		panic(err) // the block has a valid size
	}
	return aead
}

// nonceOf never repeats for a key, because a session has one answer for each transaction.
func nonceOf(xid uint64) []byte { return binary.BigEndian.AppendUint64(make([]byte, 4, 12), xid) }

// Open returns the messages that Board.Take has sealed; nil: there are none, or they belong to another transaction.
func Open(sealed, clientKey []byte, tag entry.Tag, xid uint64) []byte {
	if len(sealed) == 0 {
		return nil
	}
	answer, err := sealer(clientKey, tag).Open(nil, nonceOf(xid), sealed, nil)
	if err != nil {
		return nil
	}
	return answer
}
