package consensus

import (
	"encoding/json"
	"reflect"
	"testing"

	"github.com/hashicorp/raft"
)

func TestEveryBitOfTheSnapshotRecordIsHarmlessOrFound(t *testing.T) {
	want := snapshotFile{Index: 1234, Term: 5, ConfigurationIndex: 77, Configuration: raft.Configuration{
		Servers: []raft.Server{{ID: "1", Address: "1"}, {Suffrage: raft.Nonvoter, ID: "2", Address: "2"}},
	}}
	summed, err := want.encode()
	if err != nil {
		t.Fatal(err)
	}
	plain, err := json.Marshal(want) // as earlier versions write it
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range [][]byte{summed, plain} {
		if got, err := decodeSnapshotFile(b); err != nil || !reflect.DeepEqual(*got, want) {
			t.Fatalf("%s: got %v, %v", b, got, err)
		}
	}
	for bit := range 8 * len(summed) {
		summed[bit/8] ^= 1 << (bit % 8)
		if got, err := decodeSnapshotFile(summed); err == nil && !reflect.DeepEqual(*got, want) {
			t.Errorf("%s is accepted", summed)
		}
		summed[bit/8] ^= 1 << (bit % 8)
	}
}
