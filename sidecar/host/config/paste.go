package config

import (
	"fmt"
	"strings"
	"unicode"
)

// pasteFaults names what an editor or a web page may have left in a file that was refused:
// YAML's own errors for these point elsewhere, and the characters cannot be seen. Each cause
// is reported once, at its first line.
func pasteFaults(file string, text []byte) []error {
	if strings.TrimSpace(strings.TrimPrefix(string(text), "\ufeff")) == "" {
		return []error{&Fault{File: file, Line: 1, Text: "the file is empty: quorate init or quorate join writes one"}}
	}
	var faults []error
	seen := map[string]bool{}
	for i, line := range strings.Split(strings.TrimPrefix(string(text), "\ufeff"), "\n") {
		if cause := pasteDamage(line); cause != "" && !seen[cause] {
			seen[cause] = true
			faults = append(faults, &Fault{File: file, Line: i + 1, Text: cause})
		}
	}
	return faults
}

func pasteDamage(line string) string {
	content := strings.TrimLeft(line, " \t")
	switch {
	case strings.TrimSpace(content) == "" && !strings.ContainsFunc(content, invisible), strings.HasPrefix(content, "#"):
		return ""
	case strings.HasPrefix(content, "```"), strings.HasPrefix(content, "~~~"):
		return "a Markdown code fence: remove this line and its counterpart"
	case strings.Contains(line[:len(line)-len(content)], "\t"):
		return "a tab in the indentation: indent with spaces"
	}
	content, _, _ = strings.Cut(content, " #")
	for _, r := range content {
		switch {
		case r == '\u00a0':
			return "a no-break space (U+00A0): replace it with an ordinary space"
		case invisible(r):
			return fmt.Sprintf("an invisible character (%U): remove it, or replace it with an ordinary space", r)
		case strings.ContainsRune("“”‘’", r):
			return "a typographic quotation mark: write \" or '"
		}
	}
	return ""
}

func invisible(r rune) bool {
	return r > unicode.MaxASCII && (unicode.IsSpace(r) || unicode.Is(unicode.Cf, r))
}
