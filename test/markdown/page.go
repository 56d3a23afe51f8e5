package main

import (
	"bytes"
	"fmt"
	"iter"
	"regexp"
	"strings"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"
	"github.com/yuin/goldmark/util"
	"golang.org/x/net/html"
)

// A page is a parsed Markdown file, with the faults that show without looking at other files.
type page struct {
	name    string
	source  []byte
	links   []link
	anchors anchors
	faults  []fault
}

type link struct {
	offset      int // in the page's source
	destination string
}

// parsePage reads source as GitHub does: as CommonMark with tables, task lists and strikethrough.
func parsePage(name string, source []byte) *page {
	source = bytes.TrimPrefix(source, []byte("\uFEFF"))
	source = bytes.ReplaceAll(source, []byte("\r\n"), []byte("\n"))
	p := &page{name: name, source: source, anchors: newAnchors()}
	fences := newFenceParser()
	markdown := goldmark.New(
		goldmark.WithExtensions(extension.Table, extension.TaskList, extension.Strikethrough),
		// The priority puts it just before goldmark's own parser of fences.
		goldmark.WithParserOptions(parser.WithBlockParsers(util.Prioritized(fences, 699))),
	)
	for node := range descendants(markdown.Parser().Parse(text.NewReader(source))) {
		switch n := node.(type) {
		case *ast.FencedCodeBlock:
			p.checkFence(n, fences.closed[n])
		case *ast.Heading:
			p.anchors.addHeading(renderedText(n, source))
		case *ast.Link:
			p.links = append(p.links, link{n.Pos(), unescape(n.Destination)})
		case *ast.Image:
			p.links = append(p.links, link{n.Pos(), unescape(n.Destination)})
		case *ast.RawHTML:
			p.readHTML(n.Segments)
		case *ast.HTMLBlock:
			p.readHTML(n.Lines())
		}
		if first := node.FirstChild(); node.Type() == ast.TypeBlock && first != nil && first.Type() == ast.TypeInline {
			p.checkProse(node)
			p.checkDiary(node)
		}
	}
	return p
}

func (p *page) report(offset int, format string, args ...any) {
	p.faults = append(p.faults, fault{p.name, p.lineOf(offset), fmt.Sprintf(format, args...)})
}

func (p *page) lineOf(offset int) int { return 1 + bytes.Count(p.source[:offset], []byte("\n")) }

// readHTML collects the anchors and links of HTML tags.
func (p *page) readHTML(lines *text.Segments) {
	if lines.Len() == 0 {
		return
	}
	offset := lines.At(0).Start
	tokens := html.NewTokenizer(bytes.NewReader(p.source[offset:lines.At(lines.Len()-1).Stop]))
	for tokens.Next() != html.ErrorToken {
		length := len(tokens.Raw())
		tag := tokens.Token()
		for _, attribute := range tag.Attr {
			switch {
			case attribute.Key == "id", attribute.Key == "name" && tag.Data == "a":
				p.anchors.addExplicit(attribute.Val)
			case attribute.Key == "href", attribute.Key == "src":
				p.links = append(p.links, link{offset, attribute.Val})
			}
		}
		offset += length
	}
}

// failedLink matches what was meant as a link and is left as text: [text][label], [label][] or
// [text](. A bare [label] cannot be told from prose in brackets.
var failedLink = regexp.MustCompile(`\[([^\[\]]+)\](?:\[([^\[\]]*)\]|\()`)

// checkProse reports the links of a paragraph, heading or table cell that the parser left as text.
func (p *page) checkProse(block ast.Node) {
	// The block's text, with a placeholder for each byte that cannot be part of a link's syntax.
	var prose []byte
	var offsets []int
	for node := range descendants(block) {
		t, ok := node.(*ast.Text)
		if !ok {
			continue
		}
		inCode := t.Parent().Kind() == ast.KindCodeSpan
		for i := t.Segment.Start; i < t.Segment.Stop; i++ {
			c := p.source[i]
			if util.IsPunct(c) && (inCode || i > 0 && p.source[i-1] == '\\') {
				c = '_'
			}
			prose, offsets = append(prose, c), append(offsets, i)
		}
		if t.SoftLineBreak() || t.HardLineBreak() {
			prose, offsets = append(prose, ' '), append(offsets, t.Segment.Stop)
		}
	}
	for _, m := range failedLink.FindAllSubmatchIndex(prose, -1) {
		switch at := offsets[m[0]]; {
		case m[4] < 0:
			p.report(at, "link [%s] renders as text: its destination has a space or lacks the closing parenthesis", prose[m[2]:m[3]])
		case m[4] == m[5]:
			p.report(at, "reference [%s] is not defined", prose[m[2]:m[3]])
		default:
			p.report(at, "reference [%s] is not defined", prose[m[4]:m[5]])
		}
	}
}

// descendants yields all nodes below parent, in the order of the source.
func descendants(parent ast.Node) iter.Seq[ast.Node] {
	return func(yield func(ast.Node) bool) {
		_ = ast.Walk(parent, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
			if entering && n != parent && !yield(n) {
				return ast.WalkStop, nil
			}
			return ast.WalkContinue, nil
		})
	}
}

// renderedText is what a reader sees of a heading: no markup, no tags and no images.
func renderedText(parent ast.Node, source []byte) string {
	var s strings.Builder
	for node := parent.FirstChild(); node != nil; node = node.NextSibling() {
		switch n := node.(type) {
		case *ast.Image:
		case *ast.AutoLink:
			s.WriteString(string(n.Label(source)))
		case *ast.Text:
			if n.IsRaw() {
				s.WriteString(string(n.Value(source)))
			} else {
				s.WriteString(unescape(n.Value(source)))
			}
		default:
			s.WriteString(renderedText(n, source))
		}
	}
	return s.String()
}

// unescape resolves backslashes and character references.
func unescape(b []byte) string { return html.UnescapeString(string(util.UnescapePunctuations(b))) }
