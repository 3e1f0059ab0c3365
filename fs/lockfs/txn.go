package lockfs

import (
	"context"
	"encoding/json"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

type answerJSON struct {
	OK      bool         `json:"succeeded"`
	Rev     dc.Revision  `json:"revision"`
	Results []resultJSON `json:"results"`
}

type resultJSON struct {
	Path    string       `json:"path"`
	Absent  bool         `json:"absent,omitempty"`
	Dir     bool         `json:"dir,omitempty"`
	Denied  bool         `json:"denied,omitempty"`
	Version dc.Revision  `json:"version,omitempty"`
	Created dc.Revision  `json:"created,omitempty"`
	Value   *string      `json:"value,omitempty"`
	Base64  []byte       `json:"value64,omitempty"`
	Files   []resultJSON `json:"files,omitempty"`
}

// A txnBatcher is a Store that runs many transactions with one call.
type txnBatcher interface {
	Txns(ctx context.Context, txns []client.LockTxn) []client.Outcome[client.LockTxnResult]
}

var _ txnBatcher = (*client.Lock)(nil)

func txnFile(s Store, k string) synth.File {
	return synth.Pipeline(k, synth.PipelineSpec[client.LockTxn]{
		Attr: synth.Attr{Mode: 0o666}, Usage: txnUsage, Max: dc.MaxSpecBytes, SelfGuarded: true, InParts: true,
		Parse: parseTxn,
		Run: func(ctx context.Context, txns []client.LockTxn) (answers []synth.Answer) {
			for _, o := range runTxns(ctx, s, txns) {
				answers = append(answers, synth.Answer{Line: answer(o.Result), Err: o.Err})
			}
			return answers
		},
	})
}

func runTxns(ctx context.Context, s Store, txns []client.LockTxn) []client.Outcome[client.LockTxnResult] {
	if batcher, ok := s.(txnBatcher); ok {
		return batcher.Txns(ctx, txns)
	}
	return client.OneOutcome(s.Txn(ctx, txns[0]))
}

func answer(r client.LockTxnResult) []byte {
	out := answerJSON{OK: r.Then, Rev: r.Revision, Results: []resultJSON{}}
	for i := 0; i < len(r.Reads); i++ {
		x := result(r.Reads[i])
		for range r.Reads[i].Entries {
			i++
			x.Files = append(x.Files, result(r.Reads[i]))
		}
		out.Results = append(out.Results, x)
	}
	b, err := json.Marshal(out)
	if err != nil {
		panic("lockfs: " + err.Error()) // strings, numbers and bytes only
	}
	return append(b, '\n')
}

func result(f client.LockFile) resultJSON {
	x := resultJSON{Path: f.Path, Absent: f.Absent, Dir: f.Dir, Denied: f.Denied, Version: f.Version, Created: f.Created}
	if !f.Absent && !f.Dir && !f.Denied {
		x.Value, x.Base64 = textOrBytes(f.Value)
	}
	return x
}
