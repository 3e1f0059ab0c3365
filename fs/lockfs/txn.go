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

func txnFile(s Store, k string) synth.File {
	return synth.Clone(k, synth.CloneSpec{
		Usage: txnUsage, AsOpener: true, CommitOnClose: true, SelfGuarded: true,
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			t, err := parseTxn(request)
			if err != nil {
				return nil, err
			}
			r, err := s.Txn(ctx, t)
			if err != nil {
				return nil, err
			}
			return synth.Bytes(answer(r)), nil
		},
		Validate: func(_ context.Context, request []byte) error { _, err := parseTxn(request); return err },
	})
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
