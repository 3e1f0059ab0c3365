package recovery

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/machine/data"
)

// parseEntries reads words such as 1 for a copy on n1, and 1:2+2:3 for the last piece of 2+2 there.
func parseEntries(text string) (entries []dc.NodeID) {
	for word := range strings.FieldsSeq(text) {
		var h file.Holder
		var code string
		if n, _ := fmt.Sscan(strings.ReplaceAll(word, ":", " "), &h.Node, &code, &h.Index); n > 1 {
			h.Code, _ = file.ParseCode(code)
			h.BlockBytes = dc.MaxBlockBytes
		}
		entries = append(entries, h.Entry())
	}
	return entries
}

// survivorsWith has n1 to n3 store the same entries of every block.
func survivorsWith(stored []dc.NodeID) *Plan {
	p := &Plan{members: map[dc.NodeID]*member{}}
	for n := dc.NodeID(1); n <= 3; n++ {
		p.members[n] = &member{has: func(_ context.Context, records []file.BlockID) (found []bool, _ error) {
			for _, record := range records {
				found = append(found, file.Names(stored, n, record))
			}
			return found, nil
		}}
	}
	return p
}

func TestRowsAreCorrectedToWhatTheSurvivorsHave(t *testing.T) {
	const coded, unchanged, lost = "1:2+2:0 2:2+2:3 8:2+2:1 9:2+2:2", "unchanged", ""
	for _, c := range []struct{ name, row, stored, want string }{
		{"a named copy", "1 8 9", "1 2", unchanged},
		{"a moved copy", "1 8 9", "2", "2"},
		{"enough named pieces", coded, "1:2+2:0 2:2+2:3", unchanged},
		{"too few pieces", coded, "1:2+2:0", lost},
		{"one piece twice", coded, "1:2+2:0 3:2+2:0", lost},
		{"pieces of two codes", coded, "1:2+2:0 2:3+2:1 3:3+2:2", lost},
		{"a moved piece", coded, "1:2+2:0 3:2+2:1", "1:2+2:0 3:2+2:1"},
		{"two pieces on one node", coded, "1:2+2:0 1:2+2:2", "1:2+2:0 1:2+2:2"},
		{"coded", "1 2 9", "2:2+2:2 3:2+2:3", "2:2+2:2 3:2+2:3"},
		{"converted back", coded, "1:2+2:0 3", "3"},
		{"another code", coded, "1:2+2:0 1:3+2:4 2:3+2:0 3:3+2:1", "1:3+2:4 2:3+2:0 3:3+2:1"},
		{"both forms", "7 8 9", "1 2:2+2:2 3:2+2:3", "1 2:2+2:2 3:2+2:3"},
	} {
		for _, forced := range []bool{true, false} {
			page := make([]data.Holding, 300) // their records take two calls
			for i := range page {
				id := file.BlockID{Node: 1, Seq: uint64(i)}
				page[i].Location = file.Location{Block: id, Bytes: dc.MaxBlockBytes, Nodes: parseEntries(c.row)}
			}
			got, err := survivorsWith(parseEntries(c.stored)).correctRows(t.Context(), slices.Clone(page), forced)
			if err != nil {
				t.Fatal(err)
			}
			var want []dc.NodeID // the rows of a safe group cannot be edited
			if forced && c.want != unchanged {
				want = parseEntries(c.want)
			}
			for _, h := range page {
				if now, listed := got[h.Block]; listed == (c.want == unchanged) || !slices.Equal(now, want) {
					t.Errorf("%s, forced %t: got %v (listed: %t), want %v", c.name, forced, now, listed, want)
					break
				}
			}
		}
	}
}
