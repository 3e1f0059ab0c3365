package lockfs

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

const txnUsage = `# Write JSON objects, one on each line, then read a line for each on the same descriptor:
#   {"if":   [{"path":"a","version":3}, {"path":"b","absent":true}, {"path":"leader","fence":17}],
#    "do":   [{"put":"a","value":"x"}, {"append":"log","value":"line\n"}, {"delete":"b"}, {"mkdir":"d"}, {"get":"c"}, {"list":"d","limit":10}],
#    "else": [{"get":"a"}]}
# Conditions: version, created (both revisions), absent, present, value (or value64), fence. All changes have one revision.
# Answer: {"succeeded":true,"revision":42,"results":[{"path":"c","version":7,"value":"..."}]}; results are those of the gets and lists; of a list
# {"path":"d","dir":true,"files":[...]}, with the values.
`

// In these types a nil pointer is a missing field. A list may be null, which is how Go encodes an empty one.
type txnJSON struct {
	If   strict.OrNull[[]conditionJSON] `json:"if"`
	Do   strict.OrNull[[]opJSON]        `json:"do"`
	Else strict.OrNull[[]opJSON]        `json:"else"`
}

type conditionJSON struct {
	Path    *string      `json:"path"`
	Key     *string      `json:"key"` // as in /dc/kv
	Version *dc.Revision `json:"version"`
	Absent  *bool        `json:"absent"`
	Present *bool        `json:"present"`
	Value   *string      `json:"value"`
	Base64  *[]byte      `json:"value64"`
	Fence   *dc.Revision `json:"fence"`
	Created *dc.Revision `json:"created"`
}

type opJSON struct {
	Put    *string `json:"put"`
	Append *string `json:"append"`
	Delete *string `json:"delete"`
	Mkdir  *string `json:"mkdir"`
	Get    *string `json:"get"`
	List   *string `json:"list"`
	Limit  *uint32 `json:"limit"`
	After  *string `json:"after"`
	Value  *string `json:"value"`
	Base64 *[]byte `json:"value64"`
}

func parseTxn(request []byte) (t client.LockTxn, err error) {
	var in txnJSON
	if request, err = strict.Text(request); err == nil {
		in, err = strict.JSON[txnJSON](request)
	}
	if err == nil {
		var errIf, errDo, errElse error
		t.If, errIf = strict.Items("if", in.If.Value, parseCondition)
		t.Then, errDo = strict.Items("do", in.Do.Value, parseOp)
		t.Else, errElse = strict.Items("else", in.Else.Value, parseOp)
		err = cmp.Or(errIf, errDo, errElse)
	}
	return t, dc.Wrap(err, "lock.txn", "")
}

// parseCondition converts a condition. It can have several tests, which must all hold.
func parseCondition(c conditionJSON) (out client.LockCondition, err error) {
	path := cmp.Or(c.Path, c.Key)
	switch {
	case path == nil:
		return out, errors.New(`a condition needs a "path"`)
	case c.Path != nil && c.Key != nil:
		return out, errors.New(`"path" and "key" exclude each other`)
	}
	out = client.LockCondition{Path: trim(*path), Version: c.Version, Fence: c.Fence, Created: c.Created}
	if out.Present, out.Absent, err = strict.Existence(c.Present, c.Absent); err != nil {
		return out, err
	}
	if out.Value, err = value(c.Value, c.Base64); err != nil {
		return out, err
	}
	switch exists := out.Present || out.Version != nil || out.Created != nil || out.Value != nil; {
	case !exists && !out.Absent && out.Fence == nil:
		err = fmt.Errorf(`the condition on %.64q says nothing: `+
			`it needs "version", "created", "absent", "present", "value" or "fence"`, *path)
	case exists && out.Absent:
		err = fmt.Errorf(`the condition on %.64q can never hold: `+
			`a file that is "absent" has no "version", "created" or "value"`, *path)
	}
	return out, err
}

func trim(path string) string { return strings.Trim(path, "/") }

// value returns whichever of "value" and "value64" is given, or nil.
func value(text *string, decoded *[]byte) (*[]byte, error) {
	switch {
	case text != nil && decoded != nil:
		return nil, errors.New(`"value" and "value64" exclude each other`)
	case text != nil:
		return new([]byte(*text)), nil
	}
	return decoded, nil
}

func parseOp(o opJSON) (op client.LockOp, err error) {
	verb := ""
	for _, v := range []struct {
		name string
		path *string
		verb client.LockVerb
	}{
		{"put", o.Put, client.LockPutOp},
		{"append", o.Append, client.LockAppendOp},
		{"delete", o.Delete, client.LockDeleteOp},
		{"mkdir", o.Mkdir, client.LockMkdirOp},
		{"get", o.Get, client.LockReadOp},
		{"list", o.List, client.LockListOp},
	} {
		if v.path == nil {
			continue
		}
		if verb != "" {
			return op, fmt.Errorf("%q and %q are two operations; give each its own item", verb, v.name)
		}
		verb, op.Verb, op.Path = v.name, v.verb, trim(*v.path)
	}
	data, err := value(o.Value, o.Base64)
	switch takesValue := o.Put != nil || o.Append != nil; {
	case err != nil:
		return op, err
	case verb == "":
		return op, errors.New(`an operation needs one of "put", "append", "delete", "mkdir", "get" and "list"`)
	case takesValue && data == nil:
		return op, fmt.Errorf(`%q needs a "value" or "value64"; the empty one is ""`, verb)
	case !takesValue && data != nil:
		return op, fmt.Errorf(`%q takes no "value" or "value64"`, verb)
	case o.List == nil && (o.Limit != nil || o.After != nil):
		return op, fmt.Errorf(`%q takes no "limit" or "after"`, verb)
	case o.Limit != nil && *o.Limit == 0:
		return op, errors.New(`"limit" must be 1 or more; leave it out to list all files`)
	}
	if data != nil {
		op.Value = *data
	}
	if o.Limit != nil {
		op.Limit = int(*o.Limit)
	}
	if o.After != nil {
		op.After = *o.After
	}
	return op, nil
}
