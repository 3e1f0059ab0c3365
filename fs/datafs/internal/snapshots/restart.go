package snapshots

import (
	"missingos/fs/datafs/internal/listing"
	"missingos/fs/datafs/internal/request"
	"missingos/srv/dc/file"
)

// maxSavedNodes is how many files of snapshots the next daemon is told of, beside directories and open files. The
// kernel looks the others up again by their paths.
const maxSavedNodes = 16_384

// Saved is a Tree for the next daemon.
type Saved struct {
	Nodes []savedNode        `json:",omitempty"`
	Files []savedFile        `json:",omitempty"`
	Dirs  []listing.SavedDir `json:",omitempty"`
}

type savedNode struct {
	ID, Lookups uint64
	Snapshot    file.SnapshotID
	Ino         file.Ino
	Label       snapshotLabel
	Attr        file.Attr
}

// A savedFile is open. Its opener names the file.
type savedFile struct {
	Number uint64
	By     request.SavedOpener
}

func (n *snapshotNode) save(id uint64) savedNode {
	s := savedNode{ID: id, Lookups: n.lookups, Snapshot: n.snapshot, Ino: n.ino, Label: n.label, Attr: n.attr}
	s.Attr.Quotas, s.Attr.Settings = "", file.Settings{}
	return s
}

// Save describes the open files, and the nodes that the kernel knows.
func (s *Tree) Save() (saved Saved) {
	s.mu.Lock()
	defer s.mu.Unlock()
	open := map[snapshotFile]bool{}
	for number, h := range s.files {
		open[h.snapshotFile] = true
		saved.Files = append(saved.Files, savedFile{number, h.by.Describe()})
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
func (s *Tree) recordLocked(number, id uint64, n *snapshotNode, h *snapshotHandle) {
	s.cfg.Core.Record(number, Saved{
		Nodes: []savedNode{n.save(id)}, Files: []savedFile{{number, h.by.Describe()}},
	})
}

// Add joins the state of another record to s.
func (s *Saved) Add(record Saved) {
	s.Nodes = append(s.Nodes, record.Nodes...)
	s.Files = append(s.Files, record.Files...)
}

// Resume comes before the first request, and asks no other node.
func (s *Tree) Resume(saved Saved) {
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
			snapshotFile: snapshotFile{h.By.Snapshot, h.By.Ino}, by: s.cfg.Requests.ResumeOpener(h.By),
			reader: s.service.InSnapshot(h.By.Snapshot),
		}
	}
	for _, d := range saved.Dirs {
		s.dirs[d.Number] = &dirHandle{Dir: listing.Resume(s.cfg.Requests, d)}
	}
}
