package datafs

import (
	"missingos/fs/datafs/internal/listing"
	"missingos/fs/datafs/internal/request"
	"missingos/srv/dc/file"
)

// maxSavedNodes is how many files of snapshots the next daemon is told of, beside directories and open files. The
// kernel looks the others up again by their paths.
const maxSavedNodes = 16_384

type savedSnapshots struct {
	Nodes []savedSnapshotNode `json:",omitempty"`
	Files []savedSnapshotFile `json:",omitempty"`
	Dirs  []listing.SavedDir  `json:",omitempty"`
}

type savedSnapshotNode struct {
	ID, Lookups uint64
	Snapshot    file.SnapshotID
	Ino         file.Ino
	Label       snapshotLabel
	Attr        file.Attr
}

// A savedSnapshotFile is open. Its opener names the file.
type savedSnapshotFile struct {
	Number uint64
	By     request.SavedOpener
}

func (n *snapshotNode) save(id uint64) savedSnapshotNode {
	s := savedSnapshotNode{ID: id, Lookups: n.lookups, Snapshot: n.snapshot, Ino: n.ino, Label: n.label, Attr: n.attr}
	s.Attr.Quotas, s.Attr.Settings = "", file.Settings{}
	return s
}

func (s *snapshotFS) save() (saved savedSnapshots) {
	s.mu.Lock()
	defer s.mu.Unlock()
	open := map[snapshotFile]bool{}
	for number, h := range s.files {
		open[h.snapshotFile] = true
		saved.Files = append(saved.Files, savedSnapshotFile{number, h.by.Describe()})
	}
	for number, d := range s.dirs {
		saved.Dirs = append(saved.Dirs, d.Save(number, false))
	}
	for id, n := range s.nodes {
		if n.attr.IsDir() || open[n.snapshotFile] || len(saved.Nodes) < maxSavedNodes {
			saved.Nodes = append(saved.Nodes, n.save(id))
		}
	}
	return saved
}

// recordLocked lets an open file outlive a crash.
func (s *snapshotFS) recordLocked(number, id uint64, n *snapshotNode, h *snapshotHandle) {
	if records := s.fs.ownRecords(); records != nil {
		putRecord(records, number, savedState{Snapshots: savedSnapshots{
			Nodes: []savedSnapshotNode{n.save(id)}, Files: []savedSnapshotFile{{number, h.by.Describe()}},
		}})
	}
}

func (s *snapshotFS) resume(saved savedSnapshots) {
	if s.service == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range saved.Nodes {
		s.nodes[n.ID] = &snapshotNode{snapshotFile{n.Snapshot, n.Ino}, n.Label, n.Attr, n.Lookups}
	}
	for _, h := range saved.Files {
		s.files[h.Number] = &snapshotHandle{
			snapshotFile: snapshotFile{h.By.Snapshot, h.By.Ino}, by: s.fs.req.ResumeOpener(h.By),
			reader: s.service.InSnapshot(h.By.Snapshot),
		}
	}
	for _, d := range saved.Dirs {
		s.dirs[d.Number] = &dirHandle{Dir: listing.Resume(s.fs.req, d)}
	}
}
