package main

import (
	"bytes"
	"regexp"

	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"
)

// fenceParser is goldmark's parser of fenced code. It also records which blocks end with a fence:
// CommonMark lets a block end silently with its file, quotation or list item.
type fenceParser struct {
	parser.BlockParser
	closed map[ast.Node]bool
}

func newFenceParser() *fenceParser {
	return &fenceParser{parser.NewFencedCodeBlockParser(), map[ast.Node]bool{}}
}

func (f *fenceParser) Continue(node ast.Node, reader text.Reader, pc parser.Context) parser.State {
	state := f.BlockParser.Continue(node, reader, pc)
	f.closed[node] = state&parser.Close != 0
	return state
}

var (
	fence        = regexp.MustCompile("```+|~~~+")
	openingFence = regexp.MustCompile("^ {0,3}(```+|~~~+)[ \t]*[^`~\\s][^`]*$")
	// One # begins a comment in many languages, so only deeper headings count.
	heading        = regexp.MustCompile(`^#{2,6} \S`)
	tableDelimiter = regexp.MustCompile(`^\|( *:?-{3,}:? *\|)+\s*$`)
)

// checkFence reports a code block that has lost its closing fence. Such a block often ends all the
// same, at a fence of the next block, and then shows only by the Markdown that it has swallowed.
func (p *page) checkFence(block *ast.FencedCodeBlock, closed bool) {
	if !closed {
		p.report(block.Pos(), "code fence is never closed")
		return
	}
	own := fence.Find(p.source[block.Pos():])
	language := string(block.Language(p.source))
	showsMarkdown := language == "markdown" || language == "md"
	lines := block.Lines().Sliced(0, block.Lines().Len())
	blank := func(i int) bool {
		return i >= 0 && i < len(lines) && len(bytes.TrimSpace(lines[i].Value(p.source))) == 0
	}
	for i, segment := range lines {
		line := segment.Value(p.source)
		var swallowed string
		switch inner := openingFence.FindSubmatch(line); {
		case inner != nil && bytes.HasPrefix(inner[1], own):
			swallowed = "opening fence"
		case showsMarkdown:
			continue
		case heading.Match(line) && blank(i-1) && blank(i+1):
			swallowed = "heading"
		case tableDelimiter.Match(line):
			swallowed = "table"
		default:
			continue
		}
		p.report(block.Pos(), "code fence is not closed before the %s in line %d", swallowed, p.lineOf(segment.Start))
		return
	}
}
