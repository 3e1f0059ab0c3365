package kvfs

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"

	"missingos/srv/client"
	"missingos/srv/dc"
)

const txnUsage = `# Write a transaction, then read its answer from the same descriptor:
# {"if":[{"key":"a","version":3},{"key":"b","absent":true}],"do":[{"put":"a","value":"x"},{"add":"n","by":1},{"delete":"b"}],"else":[]}
# With "fence":"TOKEN@LOCK" the whole is refused (ESTALE) if that lock was taken by another since.
`

type jsonTxn struct {
	If   []jsonCondition `json:"if"`
	Do   []jsonAction    `json:"do"`
	Else []jsonAction    `json:"else"`

	Fence  *string `json:"fence"`
	Base64 bool    `json:"base64"` // all keys and values are
}

type jsonCondition struct {
	Key     string  `json:"key"`
	Version *uint64 `json:"version"`
	Absent  bool    `json:"absent"`
	Present bool    `json:"present"`
	Value   *string `json:"value"`
}

type jsonAction struct {
	Put    string `json:"put"`
	Append string `json:"append"`
	Value  string `json:"value"`
	Add    string `json:"add"`
	By     *int64 `json:"by"`
	Delete string `json:"delete"`
}

type txn struct {
	client.KVTxn
	base64 bool // it was written so, and the keys of its answer are
}

// parseTxn reads a transaction, and the fence it is under; the zero one for none.
func parseTxn(request []byte) (txn, dc.Fence, error) {
	dec := json.NewDecoder(bytes.NewReader(request))
	dec.DisallowUnknownFields()
	var j jsonTxn
	var x txn
	var f dc.Fence
	if err := dec.Decode(&j); err != nil {
		return x, f, dc.Errorf(dc.Invalid, "kv.txn", "", "not a transaction in JSON: %w", err)
	}
	for _, c := range j.If {
		cond := client.KVCondition{Key: c.Key, Version: (*dc.Revision)(c.Version), Absent: c.Absent, Present: c.Present}
		if c.Value != nil {
			cond.Value = []byte(*c.Value)
		}
		if c.Key == "" {
			return x, f, dc.Errorf(dc.Invalid, "kv.txn", "", `a condition has no "key"`)
		}
		x.If = append(x.If, cond)
	}
	var err error
	if j.Fence != nil {
		if f, err = dc.ParseFence(*j.Fence); err != nil {
			return x, f, err
		}
	}
	if x.Then, err = parseActions(j.Do); err != nil {
		return x, f, err
	}
	if x.Else, err = parseActions(j.Else); err == nil && j.Base64 {
		err = decodeTxn(&x)
	}
	return x, f, err
}

// decodeTxn takes a transaction's keys and values for base64.
func decodeTxn(x *txn) (err error) {
	x.base64 = true
	decode := func(key *string, values ...*[]byte) {
		b, bad := base64.StdEncoding.DecodeString(*key)
		*key, err = string(b), cmp.Or(err, bad)
		for _, v := range values {
			if *v != nil {
				*v, bad = base64.StdEncoding.AppendDecode([]byte{}, *v)
				err = cmp.Or(err, bad)
			}
		}
	}
	for i := range x.If {
		decode(&x.If[i].Key, &x.If[i].Value)
	}
	for _, actions := range [][]client.KVAction{x.Then, x.Else} {
		for i := range actions {
			decode(&actions[i].Key, &actions[i].Put, &actions[i].Append)
		}
	}
	if err != nil {
		return dc.Errorf(dc.Invalid, "kv.txn", "", "a key or value: %w", err)
	}
	return nil
}

func parseActions(in []jsonAction) ([]client.KVAction, error) {
	out := make([]client.KVAction, 0, len(in))
	for i, a := range in {
		var o client.KVAction
		n := 0
		for _, v := range []string{a.Put, a.Append, a.Add, a.Delete} {
			if v != "" {
				n++
				o.Key = v
			}
		}
		if n != 1 {
			return nil, dc.Errorf(dc.Invalid, "kv.txn", "", `action %d must have exactly one of "put", "append", "add" and "delete", naming a key`, i+1)
		}
		switch {
		case a.Put != "":
			o.Put = []byte(a.Value)
		case a.Append != "":
			o.Append = []byte(a.Value)
		case a.Add != "":
			by := int64(1)
			if a.By != nil {
				by = *a.By
			}
			o.Add = &by
		default:
			o.Delete = true
		}
		out = append(out, o)
	}
	return out, nil
}
