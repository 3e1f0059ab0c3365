package ctl

import (
	"io"
	"strings"
)

// A quote in a cell that does not start with one is data, as in 27" monitor. Package csv accepts that only with
// LazyQuotes, which also accepts a quoted cell that is never closed. So such quotes pass it as a byte that UTF-8 does
// not have. Where the input has that byte, it is replaced by another invalid one.
const maskedQuote, invalidByte = 0xFF, 0xFE

func unmaskQuotes(cell string) string { return strings.ReplaceAll(cell, "\xFF", `"`) }

type cellState uint8

const (
	atCellStart cellState = iota
	inPlainCell
	inQuotes
	afterQuote // that ends the cell, or is doubled
	inBadLine  // package csv goes on with the next
)

type quoteMasker struct {
	text      io.Reader
	delimiter string
	spaced    bool // spaces before a cell are skipped

	state   cellState
	matched int // bytes of the delimiter
}

func maskBareQuotes(text io.Reader, delimiter rune, sample []byte) io.Reader {
	return &quoteMasker{text: text, delimiter: string(delimiter), spaced: isSpaced(sample, delimiter)}
}

func (m *quoteMasker) Read(p []byte) (int, error) {
	n, err := m.text.Read(p)
	for i, b := range p[:n] {
		if b == maskedQuote {
			p[i] = invalidByte
		} else if b == '"' && m.state == inPlainCell {
			p[i] = maskedQuote
		}
		m.advance(b)
	}
	return n, err
}

func (m *quoteMasker) advance(b byte) {
	if m.matched++; m.state == inQuotes || m.state == inBadLine || b != m.delimiter[m.matched-1] {
		m.matched = 0
	}
	switch {
	case m.state == inQuotes:
		if b == '"' {
			m.state = afterQuote
		}
	case b == '\n' || m.matched == len(m.delimiter):
		m.state, m.matched = atCellStart, 0
	case b == '"' && (m.state == atCellStart || m.state == afterQuote):
		m.state = inQuotes
	case m.state == atCellStart && !(m.spaced && (b == ' ' || b == '\t')):
		m.state = inPlainCell
	case m.state == afterQuote && b != '\r' && m.matched == 0:
		m.state = inBadLine
	}
}
