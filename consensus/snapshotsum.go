package consensus

import (
	"encoding/json"
	"fmt"
	"hash/crc32"

	"missingos/srv/dc"
)

// summedSnapshot is the content of the file SNAPSHOT. A wrong index in it would make Raft skip entries, and a wrong
// member would change the majority.
type summedSnapshot struct {
	snapshotFile
	Sum string `json:",omitempty"` // of the other fields; earlier versions neither write nor read it
}

func (f snapshotFile) sum() string {
	b := fmt.Appendf(nil, "%d %d %d", f.Index, f.Term, f.ConfigurationIndex)
	for _, s := range f.Configuration.Servers {
		b = fmt.Appendf(b, " %d %q %q", s.Suffrage, s.ID, s.Address)
	}
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE(b))
}

func (f snapshotFile) encode() ([]byte, error) { return json.Marshal(summedSnapshot{f, f.sum()}) }

func decodeSnapshotFile(b []byte) (*snapshotFile, error) {
	var s summedSnapshot
	if err := json.Unmarshal(b, &s); err != nil {
		return nil, err
	}
	if s.Sum != "" && s.Sum != s.sum() {
		return nil, dc.Errorf(dc.Corrupt, "", "", "the content does not match its checksum")
	}
	return &s.snapshotFile, nil
}
