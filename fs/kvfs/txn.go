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

// runTxns runs some of the first requests. One call has one fence.
func runTxns(
	ctx context.Context, s Store, t client.Descriptor, requests []fencedTxn,
) []client.Outcome[client.KVTxnResult] {
	fence := requests[0].fence
	if !fence.IsZero() {
		ctx = dc.WithFence(ctx, fence)
	}
	t, err := forCaller(ctx, s, t)
	if err != nil {
		return client.OneOutcome(client.KVTxnResult{}, err)
	}
	batcher, ok := s.(txnBatcher)
	if !ok {
		return client.OneOutcome(s.Txn(ctx, t, requests[0].KVTxn))
	}
	txns := make([]client.KVTxn, 0, len(requests))
	for i := 0; i < len(requests) && requests[i].fence == fence; i++ {
		txns = append(txns, requests[i].KVTxn)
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
		sums := map[string]string{}
		for _, v := range res.Values {
			sums[string(x.encode([]byte(v.Key)))] = string(bytes.TrimSpace(v.Value))
		}
		object, _ := json.Marshal(sums) // strings always encode
		b = append(append(b, `,"values":`...), object...)
	}
	if len(res.Reads) > 0 {
		b = append(b, `,"results":[`...)
		for _, r := range res.Reads {
			b = append(x.appendRead(b, r), ',')
		}
		b[len(b)-1] = ']'
	}
	return append(b, "}\n"...)
}

// appendRead writes a row as a scan does.
func (x *txn) appendRead(b []byte, r client.KVRead) []byte {
	b = appendMember(append(b, '{'), "key", x.encode([]byte(r.Key)))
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
