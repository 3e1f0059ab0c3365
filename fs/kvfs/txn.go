package kvfs

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

type jsonAnswer struct {
	Succeeded bool              `json:"succeeded"`
	Revision  uint64            `json:"revision"`
	Values    map[string]string `json:"values,omitempty"`
}

func txnSpec(s Store, t client.Descriptor) synth.CloneSpec {
	return synth.CloneSpec{
		Attr:  door(t, mayWrite),
		Usage: txnUsage, AsOpener: true, CommitOnClose: true,
		Max: dc.MaxCommandBytes,
		Validate: func(_ context.Context, request []byte) error {
			_, _, err := parseTxn(request)
			return err
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			x, fence, err := parseTxn(request)
			if err != nil {
				return nil, err
			}
			if !fence.IsZero() {
				ctx = dc.WithFence(ctx, fence)
			}
			t, err := forCaller(ctx, s, t)
			if err != nil {
				return nil, err
			}
			res, err := s.Txn(ctx, t, x.KVTxn)
			if err != nil {
				return nil, err
			}
			a := jsonAnswer{Succeeded: res.Succeeded, Revision: uint64(res.Revision)}
			for _, v := range res.Values {
				if a.Values == nil {
					a.Values = map[string]string{}
				}
				if x.base64 {
					v.Key = base64.StdEncoding.EncodeToString([]byte(v.Key))
				}
				a.Values[v.Key] = string(bytes.TrimSpace(v.Value))
			}
			b, err := json.Marshal(a)
			if err != nil {
				return nil, dc.Errorf(dc.Internal, "kv.txn", t.Name, "encode the answer: %w", err)
			}
			return synth.Bytes(append(b, '\n')), nil
		},
	}
}
