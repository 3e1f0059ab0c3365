// Command probe prints what a program can see of its container, as lines NAME=VALUE. It then prints "ready", waits for a
// signal, and tells which processes have got it. The comparison with podman in tests/script runs it.
//
// With the argument "ids" it prints only its user, and with "once" it does not wait.
package main

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

func main() {
	mode := os.Args[len(os.Args)-1]
	if mode == "ids" {
		fmt.Println(os.Geteuid(), os.Getegid(), status()["CapEff"])
		return
	}
	process()
	names()
	mounts()
	files()
	abilities()
	if mode != "once" {
		awaitStop()
	}
}

func show[T any](name string, value T) {
	fmt.Printf("%s=%s\n", name, strings.Join(strings.Fields(fmt.Sprint(value)), " "))
}

// read and output return the error in place of the text, since that is compared too.
func read(name string) string {
	text, err := os.ReadFile(name)
	if err != nil {
		return err.Error()
	}
	return string(text)
}

func output(command ...string) string {
	text, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	if err != nil {
		return fmt.Sprint(string(text), err)
	}
	return string(text)
}

// status has the signals of a child, because Go's runtime changes its own signals.
func status() map[string]string {
	fields := map[string]string{}
	for line := range strings.Lines(read("/proc/self/status") + output("grep", "^Sig", "/proc/self/status")) {
		name, value, _ := strings.Cut(line, ":")
		fields[name] = strings.TrimSpace(value)
	}
	return fields
}

func process() {
	session, _ := unix.Getsid(0)
	dir, _ := os.Getwd()
	show("args", fmt.Sprintf("%q", os.Args))
	show("pid.is-1", os.Getpid() == 1)
	show("pid.parent", os.Getppid())
	show("pid.leads-session", session == os.Getpid())
	show("pid.leads-group", unix.Getpgrp() == os.Getpid())
	others, _ := filepath.Glob("/proc/[0-9]*")
	show("pid.count", len(others))
	show("cwd", dir)
	fields := status()
	for name := range strings.FieldsSeq(`Uid Gid Groups Umask CapInh CapPrm CapEff CapBnd CapAmb NoNewPrivs Seccomp
		SigBlk SigIgn`) {
		show("status."+name, fields[name])
	}
	for _, e := range os.Environ() {
		name, value, _ := strings.Cut(e, "=")
		show("env."+name, value)
	}
	for line := range strings.Lines(output("cat", "/proc/self/limits")) { // Go raises its own limit of files
		name, value, _ := strings.Cut(line, "  ")
		show("limit."+name, value)
	}
	for name, file := range map[string]string{"stdin": "0", "stdout": "1", "stderr": "2"} {
		target, _ := os.Readlink("/proc/self/fd/" + file)
		kind, _, _ := strings.Cut(target, ":")
		show("fd."+name, kind)
	}
	show("fd.inherited", output("ls", "/proc/self/fd"))
	show("oom-score", read("/proc/self/oom_score_adj"))
	show("uid-map", read("/proc/self/uid_map"))
	for name, files := range map[string][2]string{
		"memory": {"memory.max", "memory/memory.limit_in_bytes"}, "pids": {"pids.max", "pids/pids.max"},
		"cpu": {"cpu.max", "cpu/cpu.cfs_quota_us"},
	} {
		for _, file := range files {
			if text, err := os.ReadFile("/sys/fs/cgroup/" + file); err == nil {
				show("cgroup."+name, string(text))
			}
		}
	}
	for name := range strings.FieldsSeq(`kernel/domainname kernel/shmmax kernel/msgmax fs/mqueue/msg_max
		net/core/somaxconn net/ipv4/ip_unprivileged_port_start`) {
		show("sysctl."+name, read("/proc/sys/"+name))
	}
}

func names() {
	host, _ := os.Hostname()
	show("hostname", host)
	show("hostname.agrees", strings.TrimSpace(read("/etc/hostname")) == host && os.Getenv("HOSTNAME") == host)
	addresses := map[string]string{}
	for line := range strings.Lines(read("/etc/hosts")) {
		for i, name := range strings.Fields(line) {
			if i > 0 && addresses[name] == "" {
				addresses[name] = strings.Fields(line)[0]
			}
		}
	}
	show("hosts.own", addresses[host] != "")
	show("hosts.localhost", addresses["localhost"])
	show("hosts.extra", addresses["extra"])
}

func mounts() {
	for line := range strings.Lines(read("/proc/self/mounts")) {
		fields := strings.Fields(line)
		dir, options := fields[1], strings.Split(fields[3], ",")
		if strings.HasPrefix(dir, "/sys/fs/cgroup/") { // which controllers there are depends on the host
			continue
		}
		if info, err := os.Stat(dir); err == nil && info.Mode()&fs.ModeDevice != 0 {
			show("device-mount."+dir, true)
			continue
		}
		show("mount."+dir, options[0])
		if strings.HasPrefix(dir, "/proc/") || strings.HasPrefix(dir, "/sys") || strings.HasPrefix(dir, "/etc/") {
			continue
		}
		show("mount."+dir+".noexec", slices.Contains(options, "noexec"))
		show("mount."+dir+".nosuid", slices.Contains(options, "nosuid"))
		if st := (unix.Statfs_t{}); fields[2] == "tmpfs" && unix.Statfs(dir, &st) == nil {
			show("mount."+dir+".size", st.Blocks*uint64(st.Bsize))
		}
	}
}

func files() {
	show("file./", describe("/", false))
	for top := range strings.FieldsSeq("/layer /dev /tmp /run /volume /scratch /root") {
		_ = filepath.WalkDir(top, func(name string, _ fs.DirEntry, _ error) error {
			show("file."+name, describe(name, top == "/layer"))
			return nil
		})
	}
	for name := range strings.FieldsSeq(`/new /tmp/new /run/new /dev/shm/new /scratch/new /volume/new /volume/in/new
		/etc/hosts /etc/hostname /etc/resolv.conf /dev/stdout /proc/sys/kernel/domainname`) {
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		show("write."+name, err == nil)
		f.Close()
	}
}

func describe(name string, inLayer bool) string {
	var st unix.Stat_t
	if err := unix.Lstat(name, &st); err != nil {
		return err.Error()
	}
	target, _ := os.Readlink(name)
	text := fmt.Sprintf("%o %s", st.Mode, target)
	if st.Mode&unix.S_IFMT == unix.S_IFCHR {
		show("device-owner."+name, st.Uid)
		return fmt.Sprint(text, st.Rdev)
	}
	text += fmt.Sprintf(" %d:%d", st.Uid, st.Gid)
	if !inLayer {
		return text
	}
	for _, attribute := range []string{"user.note", "security.capability"} {
		value := make([]byte, 64)
		if n, err := unix.Lgetxattr(name, attribute, value); err == nil {
			text += fmt.Sprintf(" %s:%x", attribute, value[:n])
		}
	}
	if st.Mode&unix.S_IFMT == unix.S_IFREG {
		text += fmt.Sprint(" links ", st.Nlink, " size ", st.Size)
	}
	return fmt.Sprint(text, " time ", st.Mtim.Sec)
}

func abilities() {
	show("run.set-id", output("/layer/set-id", "ids"))
	show("run.capable", output("/layer/capable", "ids"))
	show("run.chroot", output("chroot", "/", "true"))
	show("run.chown", output("sh", "-c", "cd /dev/shm; touch owned; chown 7:8 owned; stat -c %u:%g owned; rm owned"))
	show("run.mknod", output("sh", "-c", "mknod /dev/shm/null c 1 3 && rm /dev/shm/null"))
	show("run.mount", output("mount", "-t", "tmpfs", "none", "/layer"))
	show("run.unshare", output("unshare", "-U", "true"))
	_, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_ICMP)
	show("run.raw-socket", err)
}

func awaitStop() {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, unix.SIGTERM, unix.SIGINT, unix.SIGUSR1, unix.SIGCONT)
	child := exec.Command("sleep", "10000")
	if err := child.Start(); err != nil {
		panic(err)
	}
	fmt.Println("ready")
	show("stop.signal", <-signals)
	_ = child.Process.Kill()
	_ = child.Wait() // the first fatal signal decides its status
	show("stop.child", child.ProcessState.Sys().(syscall.WaitStatus).Signal())
}
