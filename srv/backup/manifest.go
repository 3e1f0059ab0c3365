package backup

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
)

// The names in a repository.
const (
	configName     = "repository"
	configCopyName = "repository.copy"
	catalogName    = "catalog"
	checkpointName = "checkpoint"
	manifestPrefix = "backups/"
	objectPrefix   = "data/"
)

const (
	format        = 1
	treeFormat    = 2 // of a config with a path, so that releases before 0.14 refuse its repository
	documentMagic = "missingos-backup"
	idTimeLayout  = "20060102T150405Z"
)

var (
	idPattern     = lazyregexp.New(`^([0-9]{6,9})-[0-9]{8}T[0-9]{6}Z$`) // a backup's number and time
	objectPattern = lazyregexp.New(`^data/[0-9a-f]{16}-[0-9a-f]{8}$`)   // a run's random id and a counter

	errForeign = errors.New("it was not written by dcctl backup")
)

// A config describes a repository. It never changes.
type config struct {
	ID         string   `json:"id"`
	Cluster    string   `json:"cluster"`
	Recipients []string `json:"recipients"`    // sorted
	Path       string   `json:"path,omitzero"` // see WriterConfig
}

// A catalog lists the backups, so that the loss of a manifest is noticed. A backup that it lacks is still valid.
type catalog struct {
	Repository string   `json:"repository"`
	Backups    []string `json:"backups"`
}

// A Manifest describes one backup. It is not encrypted, but its frames are encrypted like the rows. Outside those it
// shows no names or values of users' data but Path.
type Manifest struct {
	ID         string    `json:"id"`
	Repository string    `json:"repository"`
	Cluster    string    `json:"cluster"`
	Version    string    `json:"version"`
	Time       time.Time `json:"time"` // of the cut
	Groups     []Group   `json:"groups"`
	BlockCount int64     `json:"block_count"`
	BlockBytes int64     `json:"block_bytes"`
	BlockIndex Rows      `json:"block_index"`
	Packs      []Pack    `json:"packs"`
	// Path is the only directory that the backup has, such as /dc/data/home. It is empty for the whole cluster.
	Path string `json:"path,omitzero"`
	// MissingBlocks counts the optional blocks (see cut.Block) that could not be read.
	MissingBlocks int64 `json:"missing_blocks,omitzero"`
	// Key is a frame with the key of the rows' fingerprints, encrypted like the rows. KeyID is a hash of that key.
	Key   []byte `json:"key"`
	KeyID string `json:"key_id"`
	// SecretKeys is an encrypted frame with the keys of /dc/auth/secrets. A backup that is not encrypted has none.
	SecretKeys []byte `json:"secret_keys,omitzero"`
	// Full says that the backup was asked not to build on earlier ones.
	Full         bool  `json:"full,omitzero"`
	WrittenBytes int64 `json:"written_bytes"` // of objects, by the run that finished it
	// Copies says that the manifest and the objects on which most depends are stored twice.
	Copies bool `json:"copies,omitzero"`
}

// A Group is the state of one Raft group. Index, Term and Clock (Unix milliseconds) are those of its last log entry.
type Group struct {
	ID    dc.GroupID `json:"id"`
	Name  string     `json:"name"`
	Kind  string     `json:"kind"`
	Index dc.Index   `json:"index"`
	Term  dc.Term    `json:"term"`
	Clock int64      `json:"clock"`
	Rows  Rows       `json:"rows"`
	// Spare is a frame with the rows that describe the others, encrypted like those.
	Spare []byte `json:"spare,omitzero"`
}

// Rows is a sequence of rows in key order.
type Rows struct {
	Count int64 `json:"count"`
	Bytes int64 `json:"bytes"` // of keys and values
	// Sum is the SHA-256 of the rows' fingerprints. It is empty if the top layer is unfinished, as in a checkpoint.
	Sum    string  `json:"sum"`
	Layers []Layer `json:"layers"` // the lowest first
}

// A Layer turns the rows of the layers below it into other rows.
type Layer struct {
	Edits []Object `json:"edits"` // what to copy, skip and insert; never encrypted
	Rows  []Object `json:"rows"`  // the inserted rows
	Bytes int64    `json:"bytes"` // of their keys and values
}

// An Object is a file of frames.
type Object struct {
	Name string `json:"name"`
	Size int64  `json:"size"`
}

// A Pack is an object that holds blocks.
type Pack struct {
	Object
	Bytes int64 `json:"bytes"` // of all its blocks, uncompressed
}

// Bytes returns the size of the backup's rows and blocks, uncompressed.
func (m *Manifest) Bytes() int64 {
	n := m.BlockBytes
	for _, g := range m.Groups {
		n += g.Rows.Bytes
	}
	return n
}

// StoredBytes returns the size of the objects that the backup needs. Other backups may share them.
func (m *Manifest) StoredBytes() (n int64) {
	for _, o := range append(m.objects(), m.copied()...) {
		n += o.Size
	}
	return n
}

func (m *Manifest) objects() []Object {
	all := m.BlockIndex.objects()
	for _, g := range m.Groups {
		all = append(all, g.Rows.objects()...)
	}
	for _, p := range m.Packs {
		all = append(all, p.Object)
	}
	return all
}

func (r Rows) objects() (all []Object) {
	for _, l := range r.Layers {
		all = append(append(all, l.Edits...), l.Rows...)
	}
	return all
}

// valid tells whether it is safe to follow the manifest's names and sizes.
func (m *Manifest) valid() bool {
	return numberOf(m.ID) > 0 && !slices.ContainsFunc(m.objects(), func(o Object) bool {
		return !objectPattern.MatchString(o.Name) || o.Size <= 0
	})
}

// numberOf returns the number in a backup's id, or 0 if it is no id. Numbers order backups, whatever the clocks do.
func numberOf(id string) int {
	match := idPattern.FindStringSubmatch(id)
	if match == nil {
		return 0
	}
	n, _ := strconv.Atoi(match[1]) // at most nine digits
	return n
}

// A document is stored as three lines: the magic, its kind and the format; JSON; and the SHA-256 of those two.
type document interface{ kind() string }

func (*config) kind() string   { return "repository" }
func (*catalog) kind() string  { return "catalog" }
func (*Manifest) kind() string { return "manifest" }

func encodeDocument(d document) ([]byte, error) {
	body, err := json.Marshal(d)
	if err != nil {
		return nil, err
	}
	version := format
	if c, ok := d.(*config); ok && c.Path != "" {
		version = treeFormat
	}
	sum := documentSum(d, version, body)
	return fmt.Appendf(nil, "%s %s %d\n%s\n%s", documentMagic, d.kind(), version, body, sum), nil
}

// documentSum returns the last line of a document in a format.
func documentSum(d document, version int, body []byte) string {
	h := sha256.New()
	fmt.Fprintf(h, "%s %s %d\n%s\n", documentMagic, d.kind(), version, body)
	return fmt.Sprintf("%x\n", h.Sum(nil))
}

// decodeDocument fills d. The error is dc.Unsupported for a newer format.
func decodeDocument(text []byte, d document) error {
	prefix := []byte(documentMagic + " " + d.kind() + " ")
	rest, ours := bytes.CutPrefix(text, prefix)
	if !ours && !bytes.HasPrefix(prefix, text) {
		return errForeign
	}
	word, rest, _ := bytes.Cut(rest, []byte("\n"))
	body, sum, _ := bytes.Cut(rest, []byte("\n"))
	newest, written := format, 0
	if _, ok := d.(*config); ok {
		newest = treeFormat
	}
	for version := format; version <= newest; version++ {
		if string(sum) == documentSum(d, version, body) {
			written = version
		}
	}
	intact := written != 0 // then another number is damage, not another format
	if version, err := strconv.Atoi(string(word)); err == nil && version > newest && !intact {
		return dc.Errorf(dc.Unsupported, "", "", "has format %d, but this version reads only up to %d; use a newer one",
			version, newest)
	}
	if len(sum) <= 2*sha256.Size {
		return errTruncated
	} else if !intact || string(word) != strconv.Itoa(written) {
		return errChecksum
	}
	if json.Unmarshal(body, d) != nil {
		return errMalformed
	}
	if m, ok := d.(*Manifest); ok && !m.valid() {
		return errMalformed
	}
	return nil
}
