package sqltext

// MaskSecondBytes prepares a client's text for the functions of this package, which take each byte below 0x80 for ASCII.
// In some encodings such a byte can be the second half of a character: in SJIS, 表 ends with a backslash. The result has
// the high bit set in these bytes, so it has the structure that the server finds, but not the same names and constants.
// changed says whether it differs from text.
func MaskSecondBytes[Text string | []byte](text Text, encoding string) (masked Text, changed bool) {
	halfWidth := false // there are characters of one byte above ASCII
	switch encoding {
	case "SJIS", "SHIFT_JIS_2004":
		halfWidth = true
	case "BIG5", "GBK", "GB18030", "UHC": // four bytes of GB18030 look like two pairs
	default:
		return text, false
	}
	var copied []byte
	for i := 0; i+1 < len(text); i++ {
		if c := text[i]; c < 0x80 || halfWidth && c >= 0xA1 && c <= 0xDF {
			continue
		}
		if i++; text[i] >= '0' && text[i] < 0x80 {
			if copied == nil {
				copied = append(copied, text...)
			}
			copied[i] |= 0x80
		}
	}
	if copied == nil {
		return text, false
	}
	return Text(copied), true
}
