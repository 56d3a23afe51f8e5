package sqltext

import (
	"slices"
	"testing"
	"unicode"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/japanese"
	"golang.org/x/text/encoding/korean"
	"golang.org/x/text/encoding/simplifiedchinese"
	"golang.org/x/text/encoding/traditionalchinese"
)

// TestSecondBytes puts each character of each encoding where a backslash or a symbol would change what the text says.
func TestSecondBytes(t *testing.T) {
	for name, charset := range map[string]encoding.Encoding{
		"SJIS": japanese.ShiftJIS, "BIG5": traditionalchinese.Big5, "GBK": simplifiedchinese.GBK, "GB18030": simplifiedchinese.GB18030, "UHC": korean.EUCKR,
	} {
		encoder, masks := charset.NewEncoder(), 0
		for r := rune(0x80); r <= 0xFFFF; r++ {
			c, err := encoder.String(string(r))
			if err != nil || !unicode.IsLetter(r) {
				continue
			}
			text, changed := MaskSecondBytes("E'"+c+"' "+c+"x E'"+c+`\'';`, name)
			var kinds []kind
			for _, token := range lex(text, false) {
				kinds = append(kinds, token.kind)
			}
			if !slices.Equal(kinds, []kind{literal, keyword, literal, symbol}) {
				t.Fatalf("%s, %c: the tokens are of the kinds %v", name, r, kinds)
			}
			if changed {
				masks++
			}
		}
		if masks == 0 {
			t.Errorf("%s: no character ends with a byte of ASCII", name)
		}
	}
}
