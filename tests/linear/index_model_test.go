package linear

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/anishathalye/porcupine"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// The model of a small table with a unique index "n", and an index "tags" on an array.

const (
	indexedRows = 8
	noRow       = 0
	notJSON     = 1
	// The other documents have numbers up to lastDocument. Their fields sort differently as numbers and as text.
	lastDocument = 10
)

// An indexedState has the document of each row.
type indexedState [indexedRows]int

func indexedKey(row int) string { return fmt.Sprintf("%crow", 'b'+3*row) }

func fieldsOf(document int) map[string][]int {
	if document <= notJSON {
		return nil
	}
	return map[string][]int{"n": {5*document - 22}, "tags": {document % 2, 10 + document%3}}
}

func documentText(document int) []byte {
	f := fieldsOf(document)
	if f == nil {
		return []byte("plain text")
	}
	return fmt.Appendf(nil, `{"n":%d,"tags":[%d,%d]}`, f["n"][0], f["tags"][0], f["tags"][1])
}

func documentOf(text []byte) int {
	for document := notJSON; document <= lastDocument; document++ {
		if string(documentText(document)) == string(text) {
			return document
		}
	}
	return noRow
}

func (s indexedState) hasDuplicates() bool {
	for row, document := range s {
		if document > notJSON && slices.Contains(s[:row], document) {
			return true
		}
	}
	return false
}

// entries returns what a scan of an index finds from one number on and before another.
func (s indexedState) entries(index string, from, to int) (all []string) {
	for n := from; n < to; n++ {
		for row, document := range s {
			if slices.Contains(fieldsOf(document)[index], n) {
				all = append(all, fmt.Sprintf("%d %s %s", n, indexedKey(row), documentText(document)))
			}
		}
	}
	return all
}

type indexedCall struct {
	Op        string
	Rows      [2]int
	Documents [2]int
}

type indexedAnswer struct {
	Unknown, Duplicate, NotFound bool
	Read                         indexedState
}

// randomIndexedCall often swaps two rows of seen.
func randomIndexedCall(seen indexedState) indexedCall {
	ops := []string{"put", "put", "load", "remove", "rename", "txn", "txn", "read"}
	c := indexedCall{Op: ops[rand.N(len(ops))], Rows: [2]int(rand.Perm(indexedRows))}
	if c.Documents = [2]int{1 + rand.N(lastDocument), rand.N(lastDocument)}; c.Op == "txn" && rand.N(2) == 0 {
		c.Documents = [2]int{seen[c.Rows[1]], seen[c.Rows[0]]}
	}
	return c
}

func (c indexedCall) model(s indexedState) (indexedState, indexedAnswer) {
	next, a, b := s, c.Rows[0], c.Rows[1]
	if (c.Op == "remove" || c.Op == "rename") && s[a] == noRow {
		return s, indexedAnswer{NotFound: true}
	}
	switch c.Op {
	case "put", "load":
		next[a] = c.Documents[0]
	case "remove":
		next[a] = noRow
	case "rename":
		next[a], next[b] = noRow, s[a]
	case "txn":
		next[a], next[b] = c.Documents[0], c.Documents[1]
	case "read":
		return s, indexedAnswer{Read: s}
	}
	if next.hasDuplicates() {
		return s, indexedAnswer{Duplicate: true}
	}
	return next, indexedAnswer{}
}

func (c indexedCall) run(ctx context.Context, kv *client.KV, t client.Descriptor) (out indexedAnswer, err error) {
	key, text := indexedKey(c.Rows[0]), documentText(c.Documents[0])
	switch c.Op {
	case "put":
		_, err = kv.Put(ctx, t, key, client.KVPut{Data: text, Mode: 0o644})
	case "load":
		_, err = kv.Load(ctx, t, []client.KVPair{{Key: key, Value: text}})
	case "remove":
		err = kv.Remove(ctx, t, key, false)
	case "rename":
		err = kv.Rename(ctx, t, key, indexedKey(c.Rows[1]), false)
	default:
		var res client.KVTxnResult
		res, err = kv.Txn(ctx, t, client.KVTxn{Then: c.actions()})
		for row, read := range res.Reads {
			out.Read[row] = documentOf(read.Value)
		}
	}
	out.Duplicate, out.NotFound = errors.Is(err, dc.Exists), errors.Is(err, dc.NotFound)
	if out.Duplicate || out.NotFound {
		err = nil
	}
	return out, err
}

func (c indexedCall) actions() (all []client.KVAction) {
	if c.Op == "read" {
		for row := range indexedRows {
			all = append(all, client.KVAction{Key: indexedKey(row), Get: true})
		}
		return all
	}
	for i, row := range c.Rows {
		a := client.KVAction{Key: indexedKey(row), Delete: c.Documents[i] == noRow}
		if !a.Delete {
			a.Put = documentText(c.Documents[i])
		}
		all = append(all, a)
	}
	return all
}

var indexedModel = porcupine.Model{
	Partition: func(all []porcupine.Operation) [][]porcupine.Operation { return [][]porcupine.Operation{all} },
	Init:      func() any { return indexedState{} },
	Step: func(state, in, out any) (bool, any) {
		next, want := in.(indexedCall).model(state.(indexedState))
		return out == want || out.(indexedAnswer).Unknown, next
	},
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%v: %+v", in, out) },
	DescribeState:     func(state any) string { return fmt.Sprint(state) },
}
