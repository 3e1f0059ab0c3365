package node

import (
	"bytes"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/meta"
	"missingos/storage"
	metamachine "missingos/storage/machine/meta"
)

// sumField is the number of a protobuf field that no message has. It begins a file and holds the CRC-32 of the rest.
// Release 0.11 neither writes nor reads it.
const sumField = 2047

func sumHeader(body []byte) []byte {
	return protowire.AppendFixed32(protowire.AppendTag(nil, sumField, protowire.Fixed32Type), crc32.ChecksumIEEE(body))
}

// marshalSummed encodes a message for a file.
func marshalSummed(m proto.Message) ([]byte, error) {
	body, err := proto.Marshal(m)
	return append(sumHeader(body), body...), err
}

// unmarshalSummed decodes a file. It accepts one without a checksum only if it has no unknown field, which is what a
// damaged header would be.
func unmarshalSummed(b []byte, m proto.Message) error {
	if n := len(sumHeader(nil)); len(b) > n && bytes.Equal(b[:n], sumHeader(b[n:])) {
		return proto.Unmarshal(b[n:], m)
	}
	if proto.Unmarshal(b, m) != nil || len(b) == 0 || len(m.ProtoReflect().GetUnknown()) > 0 {
		return errors.New("the file is damaged")
	}
	return nil
}

// knownMap returns the map of the last run. If that is damaged, it takes the map from this node's replica of meta,
// which may be a little older, as the file may be after a crash.
func (n *Node) knownMap() (*dcpb.MetaMap, error) {
	m, damaged := loadMap(n.cfg.Dir)
	if damaged == nil {
		return m, nil
	}
	dir := filepath.Join(n.cfg.Dir, groupsDir, dc.MetaGroup.String())
	if _, err := os.Stat(filepath.Join(dir, "shard")); err != nil || consensus.MarkedWrong(filepath.Join(dir, "raft")) {
		return nil, damaged
	}
	shard, err := storage.Open(filepath.Join(dir, "shard"), metamachine.New(),
		storage.Config{BootID: n.cfg.BootID, Fatal: func(error) {}})
	if err != nil {
		return nil, errors.Join(damaged, err)
	}
	err = shard.View(func(r storage.Reader) error { m = meta.StoredMap(r); return nil })
	if err = errors.Join(err, shard.Close()); err != nil || len(m.Groups) == 0 {
		return nil, errors.Join(damaged, err)
	}
	n.log.Warn("the cluster map was damaged and is restored from this node's replica of meta",
		"path", filepath.Join(n.cfg.Dir, mapFile))
	return m, saveMap(n.cfg.Dir, m)
}

// addChecksums writes node.json and config.json again if they have no checksum, because release 0.11 has written them
// or somebody has edited them.
func (n *Node) addChecksums() {
	err := n.id.AddChecksum(n.cfg.Dir)
	if fi, missing := os.Lstat(storedPath(n.cfg.Dir)); missing == nil && fi.Mode().IsRegular() {
		if s, unreadable := loadStored(n.cfg.Dir); unreadable == nil && s.Sum == "" {
			err = errors.Join(err, s.save(n.cfg.Dir))
		}
	}
	if err != nil {
		n.log.Warn("cannot add a checksum to a file", "err", err)
	}
}
