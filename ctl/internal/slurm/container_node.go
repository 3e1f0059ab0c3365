package slurm

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/imagestep"
	"missingos/scheduler/jobspec"
)

// This file is a node's part in running in an image. One helper stays in the task, and has the shim start another in
// the image.

const (
	// imageVariable has the imageSettings of the second helper, as JSON. Ranks do not get it.
	imageVariable = "DC_SLURM_IMAGE"
	srunInTask    = "/run/dc/bin/srun"
	defaultPath   = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
)

type imageSettings struct {
	Container container
	Image     imagestep.Image
}

// openImage returns a connection to the task's shim, once the image is unpacked.
func openImage(name string) (_ *net.UnixConn, img imagestep.Image, err error) {
	shim, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: imagestep.Socket})
	if errors.Is(err, os.ErrNotExist) {
		return nil, img, errors.New("--container-image needs a job without an image of its own, in a sandbox of " +
			"release 0.15 or later; see dcctl doctor")
	} else if err != nil {
		return nil, img, err
	}
	sent := imagestep.Send(shim, imagestep.Request{Image: name}) // a refusal may have come first
	if _, err = imagestep.Receive(shim, &img); err == nil && img.Error != "" {
		err = errors.New(img.Error)
	}
	if err = cmp.Or(err, sent); err != nil {
		shim.Close()
		return nil, img, fmt.Errorf("image %s: %w", name, err)
	}
	return shim, img, nil
}

// runHelperInImage is the helper that container.around names.
func (e *Env) runHelperInImage(settings string, verb []string) error {
	c := &container{}
	if err := json.Unmarshal([]byte(settings), c); err != nil {
		return err
	}
	return e.runInImage(c, verb, false)
}

// runInImage runs a helper in an image, with the streams of e. As the first process of a task, it passes signals on.
func (e *Env) runInImage(c *container, verb []string, first bool) error {
	shim, img, err := openImage(c.Image)
	if err != nil {
		return err
	}
	defer shim.Close()
	settings, _ := json.Marshal(imageSettings{*c, img})
	run := imagestep.Run{
		Command: append([]string{srunInTask, jobspec.SrunHelper}, verb...), ReadOnly: c.ReadOnly != nil && *c.ReadOnly,
		Env: append(slices.Clone(e.Environ), imageVariable+"="+string(settings)),
	}
	var sources []*os.File
	if run.Mounts, sources, err = e.openMounts(c); err != nil {
		return err
	}
	var copying sync.WaitGroup
	streams := []*os.File{os.Stdin, os.Stdout, os.Stderr}
	if first {
		go passSignals(shim)
	} else if streams, err = e.pipeStreams(&copying); err != nil {
		return err
	}
	err = imagestep.Send(shim, run, slices.Concat(streams, sources)...)
	for _, f := range sources {
		f.Close()
	}
	for i := 0; i < len(streams) && !first; i++ {
		streams[i].Close()
	}
	var exit imagestep.Exit
	if err == nil {
		_, err = imagestep.Receive(shim, &exit)
	}
	if copying.Wait(); exit.Error != "" {
		err = errors.New(exit.Error)
	}
	if err != nil {
		return fmt.Errorf("image %s: %w", c.Image, err)
	}
	return exitStatus(exit.Code)
}

// openMounts opens the sources of the job's own mounts, and then of the user's.
func (e *Env) openMounts(c *container) (mounts []imagestep.Mount, sources []*os.File, _ error) {
	add := func(source string, m imagestep.Mount) error {
		f, err := os.OpenFile(source, unix.O_PATH, 0)
		if err == nil {
			mounts, sources = append(mounts, m), append(sources, f)
		}
		return err
	}
	dirs := []string{"/tmp", treePath, "/run/secrets", e.getenv("DC_MOUNT")}
	if dir := e.getenv("XDG_RUNTIME_DIR"); path.Dir(dir) == "/run/user" {
		dirs = append(dirs, dir)
	}
	for i, dir := range dirs { // the job need not have them all
		if info, err := os.Lstat(dir); err == nil && !slices.Contains(dirs[:i], dir) &&
			(info.IsDir() || !jobspec.Within(dir, "/tmp")) { // a link to the tree comes with /tmp
			_ = add(dir, imagestep.Mount{Target: dir})
		}
	}
	for _, file := range []string{"/etc/resolv.conf", "/etc/hosts", "/etc/passwd", "/etc/group"} {
		_ = add(file, imagestep.Mount{Target: file, Cover: true})
	}
	for _, m := range c.Mounts {
		to := imagestep.Mount{Target: m.Target, ReadOnly: m.ReadOnly, Tmpfs: m.Source == "tmpfs"}
		if to.Tmpfs {
			mounts = append(mounts, to)
		} else if err := add(m.Source, to); err != nil {
			return nil, nil, fmt.Errorf("--container-mounts: %s: %v", m.Source, errors.Unwrap(err))
		}
	}
	return mounts, sources, nil
}

// pipeStreams returns pipes for the streams of e. copying is done when the output has ended.
func (e *Env) pipeStreams(copying *sync.WaitGroup) ([]*os.File, error) {
	stdin, feed, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	go func() {
		_, _ = io.Copy(feed, e.Stdin) // the other helper may have ended
		feed.Close()
	}()
	streams := []*os.File{stdin}
	for _, to := range []io.Writer{e.Stdout, e.Stderr} {
		ours, theirs, err := os.Pipe()
		if err != nil {
			return nil, err
		}
		streams = append(streams, theirs)
		copying.Go(func() {
			_, _ = io.Copy(to, ours) // if srun has gone, the input ends too
			ours.Close()
		})
	}
	return streams, nil
}

func passSignals(shim *net.UnixConn) {
	const lastSignal = 64
	signals := make(chan os.Signal, lastSignal)
	for s := unix.Signal(1); s <= lastSignal; s++ {
		if s != unix.SIGCHLD && s != unix.SIGURG && s != unix.SIGPIPE { // those are about this process
			signal.Notify(signals, s)
		}
	}
	for s := range signals {
		_ = imagestep.Send(shim, imagestep.Signal{Number: int(s.(unix.Signal))}) // the command may have ended
	}
}

// enterImage applies the settings of the image that the helper runs in, if there is one. As in Pyxis, the image's
// variables override the job's, and the job's locale is left out because the image may not have it.
func (n *nodeStep) enterImage() error {
	text := n.e.getenv(imageVariable)
	if text == "" {
		return nil
	}
	var s imageSettings
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return err
	}
	c := &s.Container
	n.Dir = cmp.Or(c.Workdir, path.Join("/", s.Image.Dir))
	if c.Workdir == "" {
		_ = os.MkdirAll(n.Dir, 0o755) // an image need not have its own
	}
	if err := os.Chdir(n.Dir); err != nil {
		return fmt.Errorf("the working directory %s in the image: %v", n.Dir, errors.Unwrap(err))
	}
	if c.Entry != nil && *c.Entry {
		n.Command = slices.Concat(s.Image.Entrypoint, n.Command)
	}
	job := &Env{}
	if n.Inherit {
		job.setenv(n.e.Environ...)
	}
	job.setenv(n.Env...)
	job.Environ = slices.DeleteFunc(job.Environ, func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return name == imageVariable ||
			slices.Contains([]string{"LANG", "LANGUAGE", "LC_ALL"}, name) && !slices.Contains(c.Env, name)
	})
	var kept []string
	for _, entry := range job.Environ {
		if name, _, _ := strings.Cut(entry, "="); slices.Contains(c.Env, name) || strings.HasPrefix(name, "SLURM_") {
			kept = append(kept, entry)
		}
	}
	job.setenv(slices.Concat([]string{defaultPath}, s.Image.Env, kept, s.Image.DeviceEnv, c.environment())...)
	if dir := s.Image.LibraryDir; dir != "" && !strings.HasSuffix(job.getenv("LD_LIBRARY_PATH"), dir) {
		job.setenv("LD_LIBRARY_PATH=" + strings.TrimPrefix(job.getenv("LD_LIBRARY_PATH")+":"+dir, ":"))
	}
	n.Env, n.Inherit = job.Environ, false
	return nil
}
