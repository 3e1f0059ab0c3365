package driver

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// This attribute of a local volume's directory has what its record needs. No task can change it.
const (
	labelAttribute = "trusted.dc.volume"
	labelFormat    = "uid=%d by_root=%t job=%q index=%d name=%q"
)

var localName = regexp.MustCompile(`^(\d{1,19})\.(.+)\.(\d{1,9})\.(.+)$`)

// labelLocal does what it can: not every file system has such attributes.
func labelLocal(dir string, v *work.LocalVolume) {
	_ = unix.Setxattr(dir, labelAttribute, fmt.Appendf(nil, labelFormat, v.Uid, v.ByRoot, v.JobName, v.Index, v.Name), 0)
}

// StoredVolumes describes the local volumes in a node's directory, for a recovery that may have lost their records.
// Those that release 0.14 has used last are unlabelled: their Uid is that of the user whose task has had them.
func StoredVolumes(nodeDir string) (labelled, unlabelled []*work.LocalVolume, _ error) {
	entries, err := os.ReadDir(filepath.Join(nodeDir, dc.LocalVolumesDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, err
	}
	var ranges map[uint32]uint32
	_ = readJSON(filepath.Join(nodeDir, rangesFile), &ranges) // a node that has run no image has none
	for _, e := range entries {
		dir, parts := filepath.Join(nodeDir, dc.LocalVolumesDir, e.Name()), localName.FindStringSubmatch(e.Name())
		var st unix.Stat_t
		if parts == nil || unix.Stat(dir, &st) != nil {
			continue
		}
		id, _ := strconv.ParseUint(parts[1], 10, 64)
		index, _ := strconv.ParseUint(parts[3], 10, 32)
		v := &work.LocalVolume{Id: id, JobName: parts[2], Index: uint32(index), Name: parts[4]}
		label := make([]byte, 256)
		n, _ := unix.Getxattr(dir, labelAttribute, label)
		_, err := fmt.Sscanf(string(label[:max(n, 0)]), labelFormat, &v.Uid, &v.ByRoot, &v.JobName, &v.Index, &v.Name)
		if err == nil {
			labelled = append(labelled, v)
			continue
		}
		if st.Uid != dc.ContainedRoot {
			v.Uid = st.Uid
		}
		for owner, first := range ranges {
			if dc.InImageRange(first, st.Uid) {
				v.Uid = owner
			}
		}
		unlabelled = append(unlabelled, v)
	}
	return labelled, unlabelled, nil
}
