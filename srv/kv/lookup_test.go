package kv_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
)

var wholeValues = client.KVIndex{Name: "i", Field: "."}

// wantFound compares the keys that a scan of wholeValues finds, followed by the kind of its error.
func (s spread) wantFound(q client.KVScan, want string) {
	s.Helper()
	var got []string
	q.Index = wholeValues.Name
	err := s.Scan(s.ctx, s.table, q, func(p client.KVPair) error {
		got = append(got, p.Key)
		return nil
	})
	if err != nil {
		got = append(got, dc.KindOf(err).String())
	}
	if strings.Join(got, " ") != want {
		s.Errorf("%+v: got %v, %v; want %s", q, got, err, want)
	}
}

func TestLookupsInOneGroupAndInSeveral(t *testing.T) {
	long, v42 := strings.Repeat("x", 5000), jsonfield.Parse("42")
	inWorld(t, 3, func(s spread) {
		for key, value := range map[string]string{
			"a": `"42"`, "b": "42.0", "c": `[42,"42"]`, "d": "100", "i/x": "42", "i-x": `"42"`, "j": "-7", "k": "text",
			"q": "9", "r": "4.2e1", "s": "null", "t": `"` + long + `1"`, "u": `"` + long + `2"`,
		} {
			s.must(s.put(key, value))
		}
		s.must(s.SetTableHistory(s.ctx, s.table, time.Hour), s.CreateIndex(s.ctx, s.table, wholeValues))
		check := func() {
			for q, want := range map[client.KVScan]string{
				{Value: "42"}:                            "a b c i/x i-x r",
				{Value: `"42"`}:                          "a c i-x",
				{Value: "42", After: "c", Limit: 2}:      "i/x i-x",
				{Value: "42", After: "r", Reverse: true}: "i-x i/x c b a",
				{Value: "42", Prefix: "i/"}:              "i/x",
				{Value: "42", Match: "e"}:                "r",
				{Value: "null"}:                          "s",
				{Value: long + "2"}:                      "u",
				{From: "-10"}:                            "j q b c i/x r d",
				{From: "9", To: "100", Reverse: true}:    "r i/x c b q",
				{From: "100", To: "9"}:                   "",
				{From: "0", AfterValue: v42, After: "c"}: "i/x r d",
				{AfterValue: v42, Limit: 2}:              "d a",
				{AfterValue: v42, Reverse: true}:         "q j s",
				{Prefix: "i"}:                            "i/x i-x",
				{From: long}:                             dc.Invalid.String(),
				{After: "c"}:                             dc.Invalid.String(),
				{At: s.stat().Revision}:                  dc.Invalid.String(),
			} {
				s.wantFound(q, want)
			}
		}
		check()
		s.must(s.Split(s.ctx, s.table, "h"), s.Split(s.ctx, s.table, "p"), s.Spread(s.ctx, s.table))
		check()
		time.Sleep(time.Second)
		if st := s.stat().Indexes[0]; st.Rows != 12 || st.Skipped != 1 || st.Percent != 100 {
			s.Errorf("stat: %+v", st)
		}
		s.must(s.DropIndex(s.ctx, s.table, wholeValues.Name))
		s.wantFound(client.KVScan{}, dc.NotFound.String())
		time.Sleep(time.Second)
		if left := s.w.Records("y"); len(left) > 0 {
			s.Errorf("%d entries are left", len(left))
		}
	})
}

func TestALookupDoesNotRevealRowsThatMayNotBeRead(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		_, err := s.Put(s.ctx, s.table, "secret", client.KVPut{Data: []byte("1"), Mode: 0o600})
		_, dirErr := s.Mkdir(s.ctx, s.table, "unlisted", 0o711)
		s.must(err, dirErr, s.put("open", "1"), s.put("unlisted/x", "1"), s.CreateIndex(s.ctx, s.table, wholeValues))
		s.wantFound(client.KVScan{Value: "1"}, "open secret unlisted/x")
		s.ctx, s.table.Mode = dc.WithPrincipal(s.ctx, dc.Principal{UID: 1000, GID: 1000}), 0o755
		s.wantFound(client.KVScan{Value: "1", KeysOnly: true}, "open")
		s.table.Mode = 0o711
		s.wantFound(client.KVScan{Value: "1"}, dc.Denied.String())
	})
}

func TestANewLeaderContinuesTheBuildOfAnIndex(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.fill(2000)
		s.must(s.put("z", "1"), s.CreateIndex(s.ctx, s.table, wholeValues))
		if st := s.stat().Indexes[0]; !st.Building || st.Percent == 100 {
			s.Errorf("at the start: %+v", st)
		}
		s.w.Groups[0].Resign()
		s.w.Groups[0].Lead()
		s.wantFound(client.KVScan{Value: "1"}, "z")
		if st := s.stat().Indexes[0]; st.Building || st.Rows != 1 || st.Skipped != 2000 {
			s.Errorf("at the end: %+v", st)
		}
	})
}

func TestIndexesNeedAFinalizedCluster(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		h := s.w.Holder(2, func() error { return dc.Errorf(dc.Unsupported, "", "", "not finalized") })
		defer h.Close()
		s.KV = h.KV
		if err := s.CreateIndex(s.ctx, s.table, wholeValues); !errors.Is(err, dc.Unsupported) {
			s.Errorf("create: %v", err)
		}
		s.wantFound(client.KVScan{}, dc.Unsupported.String())
	})
}
