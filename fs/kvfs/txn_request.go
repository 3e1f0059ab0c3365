package kvfs

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

const txnUsage = `# Write a transaction, then read its answer from the same descriptor:
# {"if":[{"key":"a","version":3},{"key":"b","absent":true}],"do":[{"put":"a","value":"x"},{"add":"n","by":1},{"delete":"b"}],"else":[]}
# With "fence":"TOKEN@LOCK" the transaction is refused (ESTALE) if that lock has had a newer holder.
# With "table":"NAME" a condition or an operation is about a row of that table.
# {"get":"a"} reads a row. Write many transactions, one on each line, to get a line for each, in order.
`

// In these types a nil pointer is a missing field. A list may be null, which is how Go encodes an empty one.
type jsonTxn struct {
	If   strict.OrNull[[]jsonCondition] `json:"if"`
	Do   strict.OrNull[[]jsonAction]    `json:"do"`
	Else strict.OrNull[[]jsonAction]    `json:"else"`

	Fence  *string `json:"fence"`
	Base64 bool    `json:"base64"` // all keys and values are
}

type jsonCondition struct {
	Table   *string      `json:"table"`
	Key     string       `json:"key"`
	Version *dc.Revision `json:"version"`
	Absent  *bool        `json:"absent"`
	Present *bool        `json:"present"`
	Value   *string      `json:"value"`
}

type jsonAction struct {
	Table  *string `json:"table"`
	Put    *string `json:"put"`
	Append *string `json:"append"`
	Value  *string `json:"value"`
	Add    *string `json:"add"`
	By     *int64  `json:"by"`
	Delete *string `json:"delete"`
	Get    *string `json:"get"`
}

type txn struct {
	client.KVTxn
	base64 bool // it was written so, and the keys of its answer are
	named  []namedRow
}

// parseTxn reads a transaction, and the fence it is under; the zero one for none.
func parseTxn(request []byte) (x txn, f dc.Fence, err error) {
	var j jsonTxn
	if request, err = strict.Text(request); err == nil {
		j, err = strict.JSON[jsonTxn](request)
	}
	if err == nil && j.Fence != nil {
		f, err = dc.ParseFence(*j.Fence)
	}
	if err == nil {
		x.base64 = j.Base64
		var errIf, errDo, errElse error
		x.If, errIf = strict.Items("if", j.If.Value, x.condition)
		x.Then, errDo = strict.Items("do", j.Do.Value, x.action)
		x.Else, errElse = strict.Items("else", j.Else.Value, x.action)
		err = cmp.Or(errIf, errDo, errElse)
	}
	if err != nil {
		return txn{}, dc.Fence{}, dc.Errorf(dc.Invalid, "kv.txn", "", "%w", err)
	}
	return x, f, nil
}

// condition converts a condition. It can have several tests, which must all hold.
func (x *txn) condition(c jsonCondition) (out client.KVCondition, err error) {
	if out.Key, err = x.key("key", c.Key); err != nil {
		return out, err
	}
	if out.Table, err = x.table(c.Table, out.Key, false); err != nil {
		return out, err
	}
	if out.Present, out.Absent, err = strict.Existence(c.Present, c.Absent); err != nil {
		return out, err
	}
	out.Version = c.Version
	exists := out.Present || c.Value != nil || c.Version != nil && *c.Version != 0
	missing := out.Absent || c.Version != nil && *c.Version == 0
	switch {
	case !exists && !missing:
		return out, fmt.Errorf(`the condition on %.64q needs "version", "absent", "present" or "value"`, c.Key)
	case exists && missing:
		return out, fmt.Errorf(`the condition on %.64q can never hold: `+
			`a row that is "absent" (or at "version" 0) is not "present" and has no "value" or other "version"`, c.Key)
	case c.Value != nil:
		out.Value, err = x.decode("value", *c.Value)
	}
	return out, err
}

func (x *txn) action(a jsonAction) (out client.KVAction, err error) {
	var verb, key string
	for _, v := range []struct {
		name string
		key  *string
	}{{"put", a.Put}, {"append", a.Append}, {"add", a.Add}, {"delete", a.Delete}, {"get", a.Get}} {
		if v.key == nil {
			continue
		}
		if verb != "" {
			return out, fmt.Errorf("%q and %q are two operations; give each its own item", verb, v.name)
		}
		verb, key = v.name, *v.key
	}
	switch takesValue := a.Put != nil || a.Append != nil; {
	case verb == "":
		return out, errors.New(`an operation needs one of "put", "append", "add", "delete" and "get"`)
	case takesValue && a.Value == nil:
		return out, fmt.Errorf(`%q needs a "value"; the empty one is ""`, verb)
	case !takesValue && a.Value != nil:
		return out, fmt.Errorf(`%q takes no "value"`, verb)
	case a.Add == nil && a.By != nil:
		return out, fmt.Errorf(`%q takes no "by"`, verb)
	}
	if out.Key, err = x.key(verb, key); err != nil {
		return out, err
	}
	if out.Table, err = x.table(a.Table, out.Key, a.Get == nil); err != nil {
		return out, err
	}
	switch {
	case a.Put != nil:
		out.Put, err = x.decode("value", *a.Value)
	case a.Append != nil:
		out.Append, err = x.decode("value", *a.Value)
	case a.Add != nil:
		out.Add = cmp.Or(a.By, new(int64(1)))
	case a.Get != nil:
		out.Get = true
	default:
		out.Delete = true
	}
	return out, err
}

func (x *txn) key(field, text string) (string, error) {
	key, err := x.decode(field, text)
	if err == nil && len(key) == 0 {
		err = fmt.Errorf("%q must name a row", field)
	}
	return string(key), err
}

// decode returns the bytes of a key or value. They are not nil, even if empty.
func (x *txn) decode(field, text string) ([]byte, error) {
	if !x.base64 {
		return []byte(text), nil
	}
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return nil, fmt.Errorf("%q: %w", field, err)
	}
	return b, nil
}
