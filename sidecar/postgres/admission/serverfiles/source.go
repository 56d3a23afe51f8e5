package serverfiles

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/hba"
)

// PostgreSQL's views of the files leave out quotes, the option clientname, and the names of some files. Only for these
// does the sidecar look at the text.

// filesMax bounds the files that one file includes.
const filesMax = 1000

// word matches a word with its quotes, or a comment.
var word = regexp.MustCompile(`(?:"[^"]*"?|[^\s,"#])+|#.*`)

// source is a file of the server, and all that it includes.
type source struct {
	lines map[string][][]string // the words of each line, by the path of its file; a continued line counts as its first one
	paths []string              // of these files, and of included directories
}

// readSource reads a file through the server, which may have another file system.
func readSource(ctx context.Context, conn *pgx.Conn, path string) (*source, error) {
	s := &source{lines: map[string][][]string{}}
	return s, s.read(ctx, conn, filepath.Clean(path))
}

func (s *source) read(ctx context.Context, conn *pgx.Conn, path string) error {
	if slices.Contains(s.paths, path) {
		return nil
	}
	if s.paths = append(s.paths, path); len(s.paths) > filesMax {
		return fmt.Errorf("%s includes more than %d files", s.paths[0], filesMax)
	}
	text, err := readFile(ctx, conn, path)
	if err != nil {
		return err
	}
	s.lines[path] = wordsOf(string(text))
	for _, words := range s.lines[path] {
		included := listsIn(path, words)
		switch {
		case len(words) != 2:
		case words[0] == "include" || words[0] == "include_if_exists":
			included = append(included, beside(path, words[1]))
		case words[0] == "include_dir":
			dir := beside(path, words[1])
			s.paths = append(s.paths, dir)
			if included, err = listFiles(ctx, conn, dir, `^[^.].*\.conf$`); err != nil {
				return err
			}
		}
		for _, other := range included {
			if err := s.read(ctx, conn, other); err != nil {
				return err
			}
		}
	}
	return nil
}

// readFile returns nothing for a file that is missing.
func readFile(ctx context.Context, conn *pgx.Conn, path string) (text []byte, err error) {
	err = conn.QueryRow(ctx, "SELECT CASE WHEN (pg_stat_file($1, true)).size IS NOT NULL THEN pg_read_binary_file($1) END", path).Scan(&text)
	return text, err
}

func listFiles(ctx context.Context, conn *pgx.Conn, dir, pattern string) ([]string, error) {
	rows, _ := conn.Query(ctx, "SELECT $1 || '/' || name FROM pg_ls_dir($1, true, false) name WHERE name ~ $2 ORDER BY 1", dir, pattern)
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

func wordsOf(text string) [][]string {
	lines := strings.Split(text, "\n")
	all := make([][]string, len(lines))
	for i := 0; i < len(lines); i++ {
		first, whole := i, strings.TrimRight(lines[i], "\r")
		for strings.HasSuffix(strings.TrimRight(lines[i], "\r"), `\`) && i+1 < len(lines) {
			i++
			whole = whole[:len(whole)-1] + strings.TrimRight(lines[i], "\r")
		}
		all[first] = slices.DeleteFunc(word.FindAllString(whole, -1), func(w string) bool { return w[0] == '#' })
	}
	return all
}

func unquoted(word string) string { return strings.ReplaceAll(word, `"`, "") }

// beside returns the path of a file that another one names.
func beside(path, word string) string {
	if name := unquoted(word); !filepath.IsAbs(name) {
		return filepath.Join(filepath.Dir(path), name)
	}
	return filepath.Clean(unquoted(word))
}

// listsIn returns the files of names that a line refers to with @.
func listsIn(path string, words []string) (lists []string) {
	for _, w := range words {
		if len(w) > 1 && w[0] == '@' {
			lists = append(lists, beside(path, w[1:]))
		}
	}
	return lists
}

// wordsAt returns the words of a line, followed by those of the files that it refers to. found is false if the view
// has shown a line that the text lacks.
func (s *source) wordsAt(path string, number int) (words []string, found bool) {
	path = filepath.Clean(path)
	if number < 1 || number > len(s.lines[path]) {
		return nil, false
	}
	words = slices.Clone(s.lines[path][number-1])
	lists := listsIn(path, words)
	for i := 0; i < len(lists); i++ {
		more := slices.Concat(s.lines[lists[i]]...)
		words = append(words, more...)
		lists = append(lists, slices.DeleteFunc(listsIn(lists[i], more), func(l string) bool { return slices.Contains(lists, l) })...)
	}
	return words, len(words) > 0
}

func quotedKeywords(words []string) (keywords []string) {
	for _, w := range words {
		if w[0] == '"' && hba.IsKeyword(unquoted(w)) {
			keywords = append(keywords, unquoted(w))
		}
	}
	return keywords
}
