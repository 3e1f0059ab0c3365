package extract

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"missingos/srv/dc/file"
	"missingos/srv/dc/units"
	"missingos/storage/machine/data"
)

// layoutSettings gives the lines of a directory's ctl that say how its files are stored.
func (w *writer) layoutSettings(in *inode) (lines []string) {
	s := data.SettingsOf(in.DataInode)
	if on := s.Compress.Optional(); on != nil {
		lines = append(lines, "compress "+onOrOff(*on))
	}
	if code := s.Coding.Code(); code != 0 {
		lines = append(lines, fmt.Sprintf("code %s after %s", code, units.FormatDuration(s.Coding.After())))
	} else if s.Coding > 0 {
		lines = append(lines, "code off")
	}
	// A user's lower number holds only for that user's files, but root's would hold for all.
	switch uid := in.Settings.GetReplicasUid(); {
	case s.Replicas == 0:
	case s.Replicas >= file.Replicas || uid == 0 || len(w.owners) == 1 && w.owners[uid]:
		lines = append(lines, fmt.Sprint("replicas ", s.Replicas))
	default:
		w.lose(in, "a user's setting `replicas` in a tree with files of others")
	}
	return lines
}

// otherSettings gives the lines that would disturb the writing of its files.
func (w *writer) otherSettings(in *inode) (lines []string) {
	s := data.SettingsOf(in.DataInode)
	if s.QuotaBytes > 0 {
		lines = append(lines, fmt.Sprint("quota bytes ", s.QuotaBytes))
	}
	if s.QuotaFiles > 0 {
		lines = append(lines, fmt.Sprint("quota files ", s.QuotaFiles))
	}
	if os.Geteuid() == 0 && (s.QuotaBytes > 0 && !in.QuotaBytesLocked || s.QuotaFiles > 0 && !in.QuotaFilesLocked) {
		w.lose(in, "the owner's right to change a quota, which now counts as root's")
	}
	if s.Trash > 0 {
		lines = append(lines, fmt.Sprint("trash ", s.Trash))
		w.lose(in, "what was in the trash")
	} else if s.Trash == file.None {
		lines = append(lines, "trash off")
	}
	if on := s.Writeback.Optional(); on != nil {
		lines = append(lines, "writeback "+onOrOff(*on))
	}
	// A schedule would take a snapshot at once, and a staged directory that has one could not be removed.
	if s.SnapshotEvery > 0 {
		w.lose(in, fmt.Sprintf("the setting `snapshot-every %s keep %d`", s.SnapshotEvery, s.SnapshotKeep))
	}
	if in.Snapshots {
		w.lose(in, "snapshots")
	}
	return lines
}

func onOrOff(on bool) string {
	if on {
		return "on"
	}
	return "off"
}

// configure notes the settings that are refused, as all are outside /dc/data.
func (w *writer) configure(in *inode, dir string, lines []string) {
	for _, line := range lines {
		if writeControl(dir, line) != nil {
			w.lose(in, "the setting `"+line+"`")
		}
	}
}

func writeControl(dir, line string) error {
	f, err := os.OpenFile(filepath.Join(dir, ".dc", "ctl"), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.WriteString(line + "\n")
	return err
}

// losses counts the files of which something could not be kept. It is safe for concurrent use.
type losses struct {
	mu  sync.Mutex
	all map[string]loss // by what was lost
}

type loss struct {
	count int
	least string // of the paths
}

func (l *losses) add(what, path string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.all == nil {
		l.all = map[string]loss{}
	}
	if old, ok := l.all[what]; ok {
		l.all[what] = loss{old.count + 1, min(old.least, path)}
	} else {
		l.all[what] = loss{1, path}
	}
}

func (l *losses) notes() (notes []string) {
	for _, what := range slices.Sorted(maps.Keys(l.all)) {
		var note strings.Builder
		fmt.Fprintf(&note, "not kept for %q", l.all[what].least)
		if more := l.all[what].count - 1; more > 0 {
			fmt.Fprintf(&note, " and %d more", more)
		}
		notes = append(notes, note.String()+": "+what)
	}
	return notes
}
