package kv_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
)

// stopSweep keeps expired rows stored until resume is called.
func (s spread) stopSweep() (resume func()) {
	s.w.Intercept.Store(new(func(c *command.KVCommand) error {
		if c.GetExpire() != nil {
			return dc.NoSpace
		}
		return nil
	}))
	return func() { s.w.Intercept.Store(nil) }
}

// expire lets rows reach the end of their time to live.
func (s spread) expire(keys ...string) {
	s.Helper()
	for _, key := range keys {
		s.must(s.SetTTL(s.ctx, s.table, key, time.Second))
	}
	time.Sleep(time.Second)
}

func (s spread) scanned(scan client.KVScan) string {
	s.Helper()
	var keys []string
	s.must(s.Scan(s.ctx, s.table, scan, func(p client.KVPair) error {
		keys = append(keys, p.Key)
		return nil
	}))
	return strings.Join(keys, " ")
}

func (s spread) listed(dir string) string {
	s.Helper()
	rows, err := s.List(s.ctx, s.table, dir, "", 0)
	s.must(err)
	var names []string
	for _, r := range rows {
		names = append(names, r.Key)
	}
	return strings.Join(names, " ")
}

func (s spread) is(what string, got, want any) {
	s.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		s.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func (s spread) fails(what string, err error, want dc.Kind) {
	s.Helper()
	if !errors.Is(err, want) {
		s.Errorf("%s: got %v, want %v", what, err, want)
	}
}

func (s spread) run(x client.KVTxn) client.KVTxnResult {
	s.Helper()
	res, err := s.Txn(s.ctx, s.table, x)
	s.must(err)
	return res
}

const token = `{"id":1,"text":"secret"}`

// waysToARow each find that the rows "token" and "user/token" are absent. "alive" and the directory "user" are there.
var waysToARow = map[string]func(s spread){
	"get": func(s spread) { s.is("value", s.get("token", 0), dc.NotFound.String()) },
	"get under a short lease": func(s spread) {
		_, err := s.Stat(client.WithShortLease(s.ctx), s.table, "token")
		s.fails("stat", err, dc.NotFound)
	},
	"gets": func(s spread) {
		s.must(s.Gets(s.ctx, s.table, []string{"alive", "token"}, true, func(p client.KVPair) error {
			s.is("key", p.Key, "alive")
			return nil
		}))
	},
	"list":           func(s spread) { s.is("names", s.listed(""), "alive user") },
	"list directory": func(s spread) { s.is("names", s.listed("user"), "") },
	"scan":           func(s spread) { s.is("keys", s.scanned(client.KVScan{}), "alive") },
	"scan keys":      func(s spread) { s.is("keys", s.scanned(client.KVScan{KeysOnly: true, Reverse: true}), "alive") },
	"scan where a watch starts": func(s spread) {
		if st := s.stat(); st.History > 0 {
			s.is("keys", s.scanned(client.KVScan{At: st.Revision}), "alive")
		}
	},
	"scan that goes on under another leader": func(s spread) {
		var progress client.KVScanProgress
		s.is("keys", s.scanned(client.KVScan{Progress: &progress}), "alive")
		s.is("later keys", s.scanned(client.KVScan{At: progress.At, After: "alive"}), "")
	},
	"look up": func(s spread) { s.is("keys", s.scanned(client.KVScan{Index: "id", Value: "1"}), "") },
	"search": func(s spread) {
		hits, err := s.Search(s.ctx, s.table, client.KVSearch{Index: "text", Query: "secret", Limit: 10})
		s.must(err)
		s.is("hits", len(hits), 0)
	},
	"versions": func(s spread) {
		if s.stat().History == 0 {
			revisions, err := s.Versions(s.ctx, s.table, "token")
			s.must(err)
			s.is("versions", len(revisions), 0)
		}
	},
	"unique value": func(s spread) {
		s.must(s.put("again", token))
		s.fails("a third row", s.put("third", token), dc.Exists)
	},
	"unique value under the same key": func(s spread) {
		s.must(s.put("again", token))
		s.fails("put", s.put("token", token), dc.Exists)
	},
	"condition": func(s spread) {
		x := client.KVTxn{If: []client.KVCondition{{Key: "token", Present: true}}}
		x.Then = []client.KVAction{{Key: "alive", Put: []byte("x")}}
		s.is("succeeded", s.run(x).Succeeded, false)
	},
	"get in a transaction": func(s spread) {
		s.is("value", s.run(client.KVTxn{Then: []client.KVAction{{Key: "token", Get: true}}}).Reads[0].Value, []byte{})
	},
	"add": func(s spread) {
		s.run(client.KVTxn{Then: []client.KVAction{{Key: "token", Add: new(int64(1))}, {Key: "alive", Delete: true}}})
		s.is("value", s.get("token", 0), "1")
	},
	"append": func(s spread) {
		row, err := s.Put(s.ctx, s.table, "token", client.KVPut{How: client.KVAppend, Data: []byte("x"), Mode: 0o600})
		s.must(err)
		s.is("value, mode, expiry", []any{s.get("token", 0), row.Mode, row.Expires.IsZero()}, []any{"x", 0o600, true})
		if s.stat().History == 0 {
			revisions, err := s.Versions(s.ctx, s.table, "token")
			s.must(err)
			s.is("versions", len(revisions), 1)
		}
	},
	"create": func(s spread) {
		_, err := s.Put(s.ctx, s.table, "token", client.KVPut{How: client.KVTouch, Exclusive: true})
		s.must(err)
		s.is("value", s.get("token", 0), "")
	},
	"create below": func(s spread) {
		s.must(s.put("token/x", "1"))
		s.is("names", s.listed("token"), "x")
	},
	"mkdir": func(s spread) {
		_, err := s.Mkdir(s.ctx, s.table, "token", 0o755)
		s.must(err)
	},
	"renew":  func(s spread) { s.fails("ttl", s.SetTTL(s.ctx, s.table, "token", time.Hour), dc.NotFound) },
	"remove": func(s spread) { s.fails("remove", s.Remove(s.ctx, s.table, "token", false), dc.NotFound) },
	"rename": func(s spread) { s.fails("rename", s.Rename(s.ctx, s.table, "token", "b", false), dc.NotFound) },
	"rename onto": func(s spread) {
		s.must(s.Rename(s.ctx, s.table, "alive", "token", true))
		s.is("value", s.get("token", 0), "{}")
	},
	"rename directory": func(s spread) {
		s.must(s.Rename(s.ctx, s.table, "user", "b", true))
		s.is("names", s.listed("")+"|"+s.listed("b"), "alive b|")
	},
	"rename onto directory": func(s spread) {
		s.must(s.put("b/c", "1"), s.Rename(s.ctx, s.table, "b", "user", false))
		s.is("names", s.listed("user"), "c")
	},
	"rmdir": func(s spread) {
		s.must(s.Remove(s.ctx, s.table, "user", true))
		s.is("names", s.listed(""), "alive")
	},
	"rmdir of the table": func(s spread) {
		s.must(s.Remove(s.ctx, s.table, "user", true))
		s.fails("with a row", s.DropTable(s.ctx, s.table, true), dc.NotEmpty)
		s.must(s.Remove(s.ctx, s.table, "alive", false), s.DropTable(s.ctx, s.table, true))
	},
}

func TestAnExpiredRowIsAbsentBeforeItIsSwept(t *testing.T) {
	layouts := []string{"one group", "one group with history", "two groups", "two groups with history"}
	for name, way := range waysToARow {
		for _, layout := range layouts {
			t.Run(name+"/"+layout, func(t *testing.T) {
				inWorld(t, 2, func(s spread) {
					s.must(s.Configure(s.ctx, s.table, client.KVSettings{Versions: 3}))
					if strings.HasPrefix(layout, "two") {
						s.must(s.Split(s.ctx, s.table, "m"), s.Move(s.ctx, s.table, "m", home+1))
					}
					if strings.HasSuffix(layout, "history") {
						s.must(s.SetTableHistory(s.ctx, s.table, time.Hour))
					}
					s.must(s.CreateIndex(s.ctx, s.table, client.KVIndex{Name: "id", Field: ".id", Unique: true}),
						s.CreateIndex(s.ctx, s.table, client.KVIndex{Name: "text", Field: ".text", Text: true}))
					time.Sleep(5 * time.Second)
					s.must(s.put("alive", "{}"), s.put("token", "{}"), s.put("token", token), s.put("user/token", "1"))
					resume := s.stopSweep()
					s.expire("user/token", "token")
					if way(s); name == "rmdir of the table" {
						return
					}
					// The sweep changes nothing that can be seen, and leaves the totals right.
					keys, names := s.scanned(client.KVScan{}), s.listed("")
					resume()
					time.Sleep(5 * time.Second)
					s.is("keys after the sweep", s.scanned(client.KVScan{}), keys)
					s.is("names after the sweep", s.listed(""), names)
					s.is("rows", s.stat().Rows, len(strings.Fields(keys)))
				})
			})
		}
	}
}

func TestHistoryKeepsARowThatHasExpired(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.must(s.SetTableHistory(s.ctx, s.table, time.Minute), s.put("token", "secret"))
		resume := s.stopSweep()
		s.must(s.SetTTL(s.ctx, s.table, "token", time.Second))
		before := s.stat().Revision
		time.Sleep(time.Second)
		after := s.stat().Revision
		for range 2 {
			s.is("before its end", s.get("token", before), "secret")
			s.is("after its end", s.get("token", after), dc.NotFound.String())
			resume()
			time.Sleep(5 * time.Second)
		}
		time.Sleep(2 * time.Minute)
		s.is("records that are left", len(s.w.Records("chx")), 0)
	})
}

func TestAnExpiredRowDoesNotComeBackInAGroupWhoseClockIsBehind(t *testing.T) {
	for name, move := range map[string]func(s spread) error{
		"range":  func(s spread) error { return s.Move(s.ctx, s.table, "", home+1) },
		"rename": func(s spread) error { return s.Rename(s.ctx, s.table, "a", "z", false) },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, func(s spread) {
				s.must(s.SetTableHistory(s.ctx, s.table, time.Hour))
				s.must(s.Split(s.ctx, s.table, "m"), s.Move(s.ctx, s.table, "m", home+1))
				s.w.Groups[0].Skew(4 * time.Second)
				s.must(s.put("a/token", "secret"))
				s.stopSweep()
				s.expire("a/token")
				s.is("before", s.get("a/token", 0), dc.NotFound.String())
				s.must(move(s))
				s.is("keys", s.scanned(client.KVScan{}), "")
				for _, key := range []string{"a/token", "z/token"} {
					s.is(key, s.get(key, 0), dc.NotFound.String())
					s.fails(key, s.SetTTL(s.ctx, s.table, key, time.Hour), dc.NotFound)
				}
			})
		})
	}
}

func TestARowIsSeenAsGoneOnlyOnceItsEndIsInTheLog(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.must(s.put("token", "secret"), s.SetTTL(s.ctx, s.table, "token", time.Second))
		s.stopSweep()
		time.Sleep(time.Second)
		var barriers atomic.Int32
		s.w.Intercept.Store(new(func(c *command.KVCommand) error {
			if c.GetAdvance() != nil {
				barriers.Add(1)
			}
			if c.GetExpire() != nil {
				return dc.NoSpace
			}
			return nil
		}))
		s.is("another row", s.get("other", 0), dc.NotFound.String())
		s.is("commands for another row", barriers.Load(), 0)
		s.is("value", s.get("token", 0), dc.NotFound.String())
		first := barriers.Swap(0)
		s.w.Groups[0].Resign()
		s.w.Groups[0].Lead()
		s.is("value under a new leader", s.get("token", 0), dc.NotFound.String())
		if first == 0 || barriers.Load() > 0 {
			t.Errorf("%d commands for the first read, and %d for the second", first, barriers.Load())
		}
	})
}

func TestAPreparedTransactionFindsTheRowsOfItsVote(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Split(s.ctx, s.table, "m"), s.Move(s.ctx, s.table, "m", home+1))
		s.must(s.put("a", "old"), s.put("z", "old"))
		s.must(s.SetTTL(s.ctx, s.table, "a", time.Second), s.SetTTL(s.ctx, s.table, "z", time.Second))
		s.w.Intercept.Store(new(func(c *command.KVCommand) error {
			if c.GetFinish() != nil {
				time.Sleep(2 * time.Second)
			}
			return nil
		}))
		s.run(client.KVTxn{Then: []client.KVAction{{Key: "a", Append: []byte("+")}, {Key: "z", Append: []byte("+")}}})
		time.Sleep(10 * time.Second)
		s.is("keys", s.scanned(client.KVScan{}), "") // an append to an absent row would live for ever
	})
}

func TestANodeDoesNotKeepALeasedRowBeyondItsEnd(t *testing.T) {
	withHolder(t, 1, func(s leased) {
		s.must(s.SetTTL(s.ctx, s.table, "hot", 10*time.Second))
		end := time.Now().Add(10 * time.Second)
		s.stopSweep()
		s.hold("hot")
		for time.Until(end) > 200*time.Millisecond {
			s.read("hot")
			time.Sleep(50 * time.Millisecond)
		}
		s.hold("hot")
		s.holder.Cut.Store(true) // it hears of no revocation
		time.Sleep(time.Until(end))
		if value, hit := s.read("hot"); value != "" {
			t.Errorf("read %q; from memory: %v", value, hit)
		}
	})
}

func TestOneTablesExpiredRowsDoNotDelayTheRemovalOfAnothers(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		const rows = 20_000
		tokens := s
		tokens.table = s.w.Table()
		s.must(s.SetTableTTL(s.ctx, s.table, time.Second))
		resume := s.stopSweep()
		for part := range rows / 1000 {
			batch := make([]client.KVPair, 1000)
			for i := range batch {
				batch[i].Key = fmt.Sprintf("d/%06d", part*1000+i)
			}
			_, err := s.Load(s.ctx, s.table, batch)
			s.must(err)
		}
		s.must(tokens.put("token", "secret"))
		tokens.expire("token")
		resume()
		for tokens.stat().Rows > 0 {
			time.Sleep(time.Millisecond)
		}
		if left := s.stat().Rows; left < rows/2 {
			t.Errorf("the token was removed when only %d of the other table's %d rows were left", left, rows)
		}
		s.must(s.Remove(s.ctx, s.table, "d", true)) // it waits for the sweep
		synctest.Wait()
		s.is("records that are left", len(s.w.Records("rx")), 0)
	})
}

func TestADroppedTableLeavesNothingInTheIndexOfExpiries(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.must(s.SetTableHistory(s.ctx, s.table, 24*time.Hour)) // its next trim is in that index too
		s.must(s.SetTableTTL(s.ctx, s.table, 1000*time.Hour), s.put("alone", "v"))
		s.stat() // loads pack their rows from now on
		batch := make([]client.KVPair, 3000)
		for i := range batch {
			batch[i].Key = rowName(i)
		}
		_, err := s.Load(s.ctx, s.table, batch)
		s.must(err)
		s.is("there are packs", len(s.w.Records("p")) > 0, true)
		s.must(s.DropTable(s.ctx, s.table, false))
		time.Sleep(time.Minute)
		s.is("records that are left", len(s.w.Records("rpx")), 0)
	})
}
