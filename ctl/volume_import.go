package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/ctl/internal/compose"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/work"
)

type volumeImport struct {
	diskTask
	sizeMiB int64
	owner   *fileOwner // of --owner

	env      *Env
	area     scratchArea // the parent of the source
	from, to dataPath
	parent   *os.File  // of to
	user     fileOwner // of the task
}

func volumeImportCommand() *Command {
	return &Command{
		Noun: "volume", Verb: "import", Args: "DIR SOURCE", Short: "make a new disk with the files of a directory",
		Long: "DIR is in /dc/data or on this machine, and stays as it is. Stop the programs that write to it " +
			"first. SOURCE must not exist, and appears when the disk is complete. It is yours, but if root " +
			"imports from /dc/data, it belongs to DIR's owner.\n" +
			"A task copies the files with their modes, times, links, holes and extended attributes. They keep " +
			"the owners that an image has given them in /dc/data, and otherwise their own. It needs GNU " +
			"coreutils on the nodes, and for a DIR of this machine GNU tar on both sides, which keeps only ACLs " +
			"and user.* attributes. A file that has to be given to another owner loses its set-id bits.\n" +
			"With plain tools: submit a job with both volumes, `own-users: true` and the command `cp -a`.",
		Example: "dcctl volume import /dc/data/vol/db-old /dc/data/vol/db --disk 100G\n" +
			"dcctl volume import ./pgdata /dc/data/vol/db --disk 20G --owner 999:999",
		Flags: func(fs *flag.FlagSet) any {
			o := &volumeImport{}
			o.addFlags(fs)
			fs.Func("disk", "the `size` of the disk; required", o.setSize)
			fs.Func("owner", "give the files of DIR's owner to this `uid[:gid]`, such as an image's user", o.setOwner)
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			o := opts.(*volumeImport)
			if o.env = env; len(args) != 2 || slices.Contains(args, "") || o.sizeMiB == 0 {
				return usagef("volume import needs a directory, a source and --disk")
			}
			ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP)
			defer stop()
			if err := o.locate(args[0], pathname.Clean(args[1])); err != nil {
				return err
			}
			return o.makeDisk(ctx)
		},
	}
}

func (o *volumeImport) setSize(text string) (err error) {
	o.sizeMiB, err = compose.ParseDiskSize(text)
	return err
}

func (o *volumeImport) setOwner(text string) error {
	user, group, _ := strings.Cut(text, ":")
	uid, err1 := strconv.ParseUint(user, 10, 32)
	gid, err2 := strconv.ParseUint(cmp.Or(group, user), 10, 32)
	if err1 != nil || err2 != nil || max(uid, gid) >= dc.LastImageID {
		return fmt.Errorf("want numbers below %d, such as 999:999", dc.LastImageID)
	}
	o.owner = &fileOwner{uint32(uid), uint32(gid)}
	return nil
}

// locate checks both paths, and chooses the task's user.
func (o *volumeImport) locate(dir, source string) (err error) {
	if o.area, err = newScratchArea(o.env, ""); err != nil {
		return err
	}
	if o.from, err = o.area.findDir(dir); err != nil {
		return err
	}
	above, name := filepath.Split(strings.TrimRight(source, "/"))
	parent, err := o.area.findDir(cmp.Or(above, "."))
	if err != nil {
		return err
	}
	o.to = dataPath{local: filepath.Join(parent.local, name), spec: filepath.Join(parent.spec, name)}
	o.parent, o.area.dir = parent.dir, strings.TrimPrefix(parent.spec, "/dc/")
	switch _, err := os.Lstat(o.to.local); {
	case parent.spec == "" || strings.Contains(name, "$"):
		return fmt.Errorf("%s cannot be the source of a volume, which is in /dc/data and has no $", source)
	case err == nil:
		return fmt.Errorf("%s exists; choose another name, or move it away first", source)
	case !errors.Is(err, fs.ErrNotExist):
		return err
	case jobspec.Within(o.to.local, o.from.local):
		return fmt.Errorf("%s is inside the directory that is to be copied", source)
	case strings.Contains(o.from.spec, "/.dc/"):
		return fmt.Errorf("%s cannot be mounted; clone it first with `echo clone SRC NAME > .dc/ctl`", dir)
	case o.from.spec != "" && compose.HasDisk(o.from.local):
		return fmt.Errorf("%s is a disk already; copy it with `echo clone SRC NAME > .dc/ctl`", dir)
	}
	if o.user, err = o.area.caller(); err != nil {
		return err
	}
	// A task of root can neither read another user's files, nor see what that user's images have recorded.
	large := max(o.from.owner.uid, o.from.owner.gid) > dc.LastImageID
	if o.user.uid == 0 && o.from.owner.uid != 0 && (o.from.spec != "" || large) {
		o.user, o.User = o.from.owner, o.from.owner.String()
	}
	return o.checkUnused()
}

// checkUnused refuses a directory that a job may write to, as far as the caller can see jobs.
func (o *volumeImport) checkUnused() error {
	if o.from.spec == "" {
		return nil
	}
	jobs, err := o.env.readTable("jobs/.dc/ps")
	if err != nil {
		return err
	}
	for _, row := range jobs.rows {
		name := jobs.cell(row, "job")
		if hasEnded(jobs.cell(row, "phase")) {
			continue
		}
		text, _ := os.ReadFile(filepath.Join(o.area.mount, "jobs", name, "spec.yaml"))
		spec, err := jobspec.Parse(text)
		if err == nil && slices.ContainsFunc(spec.Volumes, func(v jobspec.Volume) bool { return o.writes(name, v) }) {
			return fmt.Errorf("the job %s mounts %s; stop it first", name, o.from.spec)
		}
	}
	return nil
}

// writes tells whether a volume of any task of a job is writable and overlaps the directory.
func (o *volumeImport) writes(job string, v jobspec.Volume) bool {
	if v.Source == "" || v.ReadOnly {
		return false
	}
	literal := strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`)
	v.Source = strings.TrimPrefix(literal.Replace(v.Source), "/dc")
	pattern := v.SourceFor(map[string]string{"DC_JOB": job, "DC_INDEX": "[0-9]*", "DC_NODE": "*"})
	sources, _ := filepath.Glob(literal.Replace(o.area.mount) + pattern)
	return slices.ContainsFunc(sources, func(source string) bool {
		inside, ok := belowMount(o.area.mount, source)
		return ok && jobspec.Overlap("/dc/"+inside, o.from.spec)
	})
}

// makeDisk fills a disk in a scratch directory, and gives it its name if the directory has not changed meanwhile.
func (o *volumeImport) makeDisk(ctx context.Context) error {
	before, err := o.scan(ctx)
	if err != nil {
		return err
	}
	disk, err := o.env.newScratchDisk(o.area)
	if cause, ok := errors.AsType[*os.PathError](err); ok { // without the advice to use --state-dir
		return fmt.Errorf("cannot create %s: %w", o.to.spec, cause)
	} else if err != nil {
		return err
	}
	defer o.env.removeScratchDisk(disk)
	if err := o.makeSource(disk); err != nil {
		return err
	}
	to, err := disk.source()
	if err != nil {
		return err
	}
	o.Name, o.Constraints = disk.job, []string{notOnWorkers}
	o.Volumes = map[string]diskVolume{diskTarget: {Source: to.spec, Ino: to.ino, Disk: work.Disk.Format(o.sizeMiB)}}
	if err := o.copyFiles(ctx, before); err != nil {
		return err
	}
	after, err := o.scan(ctx)
	if err = cmp.Or(err, o.checkUnused()); err != nil {
		return err
	} else if after.digest != before.digest {
		return fmt.Errorf("%s has changed during the copy; stop what writes to it, and try again", o.from.local)
	}
	o.env.forgetVolume(disk.spec)
	if err := o.publish(disk); err != nil {
		return err
	}
	return o.report(before)
}

// makeSource lets the task's user reach the source.
func (o *volumeImport) makeSource(disk scratchDisk) error {
	source := disk.path + "/disk"
	if err := os.Mkdir(source, 0o755); err != nil || o.User == "" {
		return err
	}
	return cmp.Or(os.Chmod(disk.path, 0o700|scratchSearchBits), os.Lchown(source, int(o.user.uid), int(o.user.gid)))
}

// publish durably gives the source its name.
func (o *volumeImport) publish(disk scratchDisk) error {
	parent, err := os.Open(descriptorPath(o.parent))
	if err != nil {
		return err
	}
	defer parent.Close()
	err = unix.Renameat2(int(disk.dir.Fd()), "disk", int(parent.Fd()), filepath.Base(o.to.local), unix.RENAME_NOREPLACE)
	if err != nil {
		return &os.PathError{Op: "rename", Path: o.to.local, Err: err}
	}
	return parent.Sync()
}

func (o *volumeImport) report(copied *importScan) error {
	dir := cmp.Or(o.from.spec, o.from.local)
	if o.env.JSON {
		return json.NewEncoder(o.env.Stdout).Encode(struct {
			Dir       string `json:"dir"`
			Source    string `json:"source"`
			Files     int    `json:"files"`
			Bytes     int64  `json:"bytes"`
			DiskBytes int64  `json:"disk_bytes"`
		}{dir, o.to.spec, copied.files, copied.bytes, o.sizeMiB * dc.MiB})
	}
	_, err := fmt.Fprintf(o.env.Stdout, "copied %s into the volume {source: %s, disk: %s}\n"+
		"%s is still there; remove it when you no longer need it\n",
		sizeText(float64(copied.bytes)), o.to.spec, work.Disk.Format(o.sizeMiB), dir)
	return err
}
