package sqltext

// EachWord calls f with each run of ASCII letters, digits and underscores, in quotes and comments
// too, and with the index at which it ends. The result is the same in all of PostgreSQL's encodings
// but those of clients that reuse ASCII bytes.
func EachWord(text []byte, f func(word []byte, end int)) {
	for i := 0; i < len(text); i++ {
		from := i
		for i < len(text) && text[i] < 0x80 && (isStart(text[i]) || isDigit(text[i])) {
			i++
		}
		if i > from {
			f(text[from:i], i)
		}
	}
}

// vocabularyBits keeps false positives near 1 % with a thousand words.
const vocabularyBits = 1 << 14

// Vocabulary is a Bloom filter of words, whatever their case. The zero value is empty.
type Vocabulary struct {
	bits [vocabularyBits / 64]uint64
	full bool
}

func bitsOf(word []byte) [2]uint32 {
	h := uint32(2166136261) // FNV-1a
	for _, c := range word {
		h = (h ^ uint32(c|0x20)) * 16777619
	}
	return [2]uint32{h % vocabularyBits, (h >> 16) % vocabularyBits}
}

// Add adds a word.
func (v *Vocabulary) Add(word []byte) {
	for _, bit := range bitsOf(word) {
		v.bits[bit/64] |= 1 << (bit % 64)
	}
}

// Fill adds all words that there are, for a text that could not be read.
func (v *Vocabulary) Fill() { v.full = true }

// MayHave reports whether the word with which a name ends may have been added. It may if there is none.
func (v *Vocabulary) MayHave(name string) bool {
	has := true
	EachWord([]byte(name), func(word []byte, end int) {
		for _, bit := range bitsOf(word) {
			has = has && (end < len(name) || v.bits[bit/64]&(1<<(bit%64)) != 0)
		}
	})
	return has || v.full
}
