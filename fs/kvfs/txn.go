package kvfs

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"strconv"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// A txnBatcher is a Store that runs many transactions with one call.
type txnBatcher interface {
	Txns(ctx context.Context, t client.Descriptor, txns []client.KVTxn) []client.Outcome[client.KVTxnResult]
}

var _ txnBatcher = (*client.KV)(nil)

type fencedTxn struct {
	txn
	fence dc.Fence
}

func txnSpec(s Store, t client.Descriptor) synth.PipelineSpec[fencedTxn] {
	return synth.PipelineSpec[fencedTxn]{
		Attr: door(t, mayWrite), Usage: txnUsage, Max: dc.MaxCommandBytes,
		Parse: func(request []byte) (x fencedTxn, err error) {
			x.txn, x.fence, err = parseTxn(request)
			return x, err
		},
		Run: func(ctx context.Context, requests []fencedTxn) []synth.Answer {
			outcomes := runTxns(ctx, s, t, requests)
			answers := make([]synth.Answer, len(outcomes))
			for i, o := range outcomes {
				answers[i] = synth.Answer{Line: requests[i].answer(o.Result), Err: o.Err}
			}
			return answers
		},
	}
}

// runTxns runs some of the first requests. One call has one fence, and a request that names another table runs alone.
func runTxns(
	ctx context.Context, s Store, t client.Descriptor, requests []fencedTxn,
) []client.Outcome[client.KVTxnResult] {
	fence := requests[0].fence
	if !fence.IsZero() {
		ctx = dc.WithFence(ctx, fence)
	}
	t, err := forCaller(ctx, s, t)
	if err == nil {
		err = requests[0].findTables(ctx, s)
	}
	if err != nil {
		return client.OneOutcome(client.KVTxnResult{}, err)
	}
	batcher, ok := s.(txnBatcher)
	if !ok || requests[0].namesOther(t) {
		return client.OneOutcome(s.Txn(ctx, t, requests[0].KVTxn))
	}
	txns := append(make([]client.KVTxn, 0, len(requests)), requests[0].KVTxn)
	for _, x := range requests[1:] {
		if x.fence != fence || x.namesOther(t) || x.findTables(ctx, s) != nil {
			break
		}
		txns = append(txns, x.KVTxn)
	}
	return batcher.Txns(ctx, t, txns)
}

func (x *txn) answer(res client.KVTxnResult) []byte {
	size := 64
	for _, r := range res.Reads {
		size += 64 + len(r.Key) + len(r.Value)
	}
	b := strconv.AppendBool(append(make([]byte, 0, size), `{"succeeded":`...), res.Succeeded)
	b = strconv.AppendUint(append(b, `,"revision":`...), uint64(res.Revision), 10)
	if len(res.Values) > 0 {
		b = x.appendSums(b, res)
	}
	if reads := res.Reads; len(reads) > 0 {
		b = append(b, `,"results":[`...)
		for _, a := range x.Branch(res.Succeeded) {
			if a.Get {
				b, reads = append(x.appendRead(b, a.Table, reads[0]), ','), reads[1:]
			}
		}
		b[len(b)-1] = ']'
	}
	return append(b, "}\n"...)
}

// appendSums writes the results of the adds by key, and those that name their table also by table and key.
func (x *txn) appendSums(b []byte, res client.KVTxnResult) []byte {
	byKey, byTable, values := map[string]string{}, map[string]map[string]string{}, res.Values
	own := map[string]bool{}
	for _, a := range x.Branch(res.Succeeded) {
		if a.Add == nil || len(values) == 0 {
			continue
		}
		key, sum := string(x.encode([]byte(a.Key))), string(bytes.TrimSpace(values[0].Value))
		if values = values[1:]; a.Table == nil {
			byKey[key], own[key] = sum, true
			continue
		}
		if !own[key] {
			byKey[key] = sum
		}
		if byTable[a.Table.Name] == nil {
			byTable[a.Table.Name] = map[string]string{}
		}
		byTable[a.Table.Name][key] = sum
	}
	object, _ := json.Marshal(byKey) // strings always encode
	b = append(append(b, `,"values":`...), object...)
	if len(byTable) > 0 {
		object, _ = json.Marshal(byTable)
		b = append(append(b, `,"tables":`...), object...)
	}
	return b
}

// appendRead writes a row as a scan does, with its table if the get names one.
func (x *txn) appendRead(b []byte, table *client.Descriptor, r client.KVRead) []byte {
	if b = append(b, '{'); table != nil {
		b = append(appendMember(b, "table", []byte(table.Name)), ',')
	}
	b = appendMember(b, "key", x.encode([]byte(r.Key)))
	switch {
	case r.Dir:
		return append(b, `,"dir":true}`...)
	case r.Revision == 0:
		return append(b, `,"absent":true}`...)
	}
	b = appendMember(append(b, ','), "value", x.encode(r.Value))
	return append(strconv.AppendUint(append(b, `,"version":`...), uint64(r.Revision), 10), '}')
}

// encode is the reverse of decode.
func (x *txn) encode(data []byte) []byte {
	if x.base64 {
		return base64.StdEncoding.AppendEncode(nil, data)
	}
	return data
}
