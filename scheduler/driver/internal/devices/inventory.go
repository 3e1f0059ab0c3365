package devices

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
)

const (
	// lookEvery is how long the directories are not listed again.
	lookEvery = time.Second
	// retryEvery is how often specs with problems are read again. They may name files that a driver has made since.
	// The files of GPUs are looked at as often.
	retryEvery = 30 * time.Second
	// maxSpecBytes is the size of a spec file. A larger one is reported.
	maxSpecBytes = 4 * dc.MiB
)

// An Inventory has the present catalog of a node. It is safe for concurrent use.
type Inventory struct {
	dirs []string
	dev  string // the host's /dev
	log  *slog.Logger

	mu              sync.Mutex
	catalog         *Catalog
	files           []specFile
	looked, checked time.Time // when the specs were listed, and when the files that they name were looked at
}

// A specFile differs whenever the file has been written.
type specFile struct {
	path     string
	priority int
	bytes    int64
	modified time.Time
	fault    string // why it cannot be read
}

// NewInventory reads nothing yet. A spec in a later directory overrides the devices of the same names in earlier ones.
func NewInventory(dirs []string, log *slog.Logger) *Inventory {
	return &Inventory{dirs: dirs, dev: "/dev", log: log, catalog: &Catalog{}}
}

// Catalog returns the same catalog until a spec or the file of a GPU changes.
func (in *Inventory) Catalog() *Catalog {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.dirs) == 0 || time.Since(in.looked) < lookEvery {
		return in.catalog
	}
	in.looked = time.Now()
	files, old := listSpecs(in.dirs), in.catalog
	due := in.checked.IsZero()
	if !due && time.Since(in.checked) >= retryEvery {
		in.checked, due = time.Now(), len(old.Problems) > 0 || old.describeGPUFiles() != old.gpuFiles
	}
	if !due && slices.Equal(files, in.files) {
		return old
	}
	c := load(files)
	// While a spec is being rewritten, a task must not get all GPUs as on a node that has none.
	c.HasGPUSpec = len(c.gpus) > 0 || old.HasGPUSpec && len(c.Problems) > 0
	if len(c.gpus) == 0 {
		c.Problems = append(c.Problems, missingSpecs(in.dev, in.dirs[0])...)
	}
	in.catalog, in.files, in.checked = c, files, time.Now()
	in.logChanges(old, c)
	unattended.GPUs.Report(context.Background(), in.log, "offer a GPU", c.lostGPU)
	return c
}

// Doubt has the specs read again, after a device could not be resolved.
func (in *Inventory) Doubt() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.looked, in.checked = time.Time{}, time.Time{}
}

func (in *Inventory) logChanges(old, c *Catalog) {
	if len(c.offered) != len(old.offered) || len(c.gpus) != len(old.gpus) {
		in.log.Info("the CDI specs have been read", "names", len(c.offered), "gpus", len(c.gpus))
	}
	for _, problem := range c.Problems {
		if !slices.Contains(old.Problems, problem) {
			in.log.Warn("tasks cannot have some devices", "err", problem)
		}
	}
}

func listSpecs(dirs []string) (files []specFile) {
	for priority, dir := range dirs {
		entries, err := os.ReadDir(dir)
		if err != nil && !os.IsNotExist(err) {
			files = append(files, specFile{path: dir, fault: err.Error()})
		}
		for _, e := range entries {
			if !strings.HasSuffix(e.Name(), ".json") && !strings.HasSuffix(e.Name(), ".yaml") {
				continue
			}
			f := specFile{path: filepath.Join(dir, e.Name()), priority: priority}
			switch info, err := os.Stat(f.path); {
			case err != nil:
				f.fault = err.Error()
			case !info.Mode().IsRegular():
				f.fault = "it is not a regular file"
			case info.Size() > maxSpecBytes:
				f.fault = fmt.Sprintf("it has more than %d bytes", maxSpecBytes)
			default:
				f.bytes, f.modified = info.Size(), info.ModTime()
			}
			files = append(files, f)
		}
	}
	return files
}

// missingSpecs names the commands that describe the GPUs whose device files a machine has.
func missingSpecs(dev, dir string) (problems []string) {
	for _, vendor := range []struct{ pattern, command, file string }{
		{"nvidia[0-9]*", "nvidia-ctk", "nvidia.yaml"},
		{"kfd", "amd-ctk", "amd.json"},
	} {
		if found, _ := filepath.Glob(filepath.Join(dev, vendor.pattern)); len(found) > 0 {
			problems = append(problems, fmt.Sprintf(
				"it has %s, but no usable CDI spec for its GPUs; run `%s cdi generate --output=%s`",
				found[0], vendor.command, filepath.Join(dir, vendor.file)))
		}
	}
	return problems
}
