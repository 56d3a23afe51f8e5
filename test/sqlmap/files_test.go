package sqlmap

import (
	"flag"
	"fmt"
	"regexp"
	"strings"
	"testing"
)

var printing = flag.Bool("sqlmap.print", false, "print what each file does, and who writes and reads each setting")

// fileComment matches a comment that begins a file and belongs to no statement.
var fileComment = regexp.MustCompile(`^(?:--.*\n)+\n`)

func TestEachFileSaysWhatItDoes(t *testing.T) {
	for _, path := range productFiles(t, ".sql") {
		name, installed := strings.CutPrefix(path, objects+"/")
		if !installed {
			continue
		}
		comment := fileComment.FindString(read(t, path))
		if comment == "" {
			t.Errorf("%s does not begin with a comment that says what it does, and an empty line", path)
		}
		if *printing {
			fmt.Printf("%s\n%s", name, comment)
		}
	}
}
