package devices

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
	"tags.cncf.io/container-device-interface/pkg/parser"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// spec takes each device as NAME=FILE,FILE. All files are the host's /dev/null.
func spec(kind string, devices ...string) string {
	text := "cdiVersion: 0.6.0\nkind: " + kind + "\ndevices:\n"
	for _, d := range devices {
		name, files, _ := strings.Cut(d, "=")
		text += fmt.Sprintf("- name: %q\n  containerEdits:\n    deviceNodes:\n", name)
		for file := range strings.SplitSeq(files, ",") {
			text += fmt.Sprintf("    - {path: /dev/%s, hostPath: /dev/null}\n", file)
		}
	}
	return text
}

var nvidia = spec("nvidia.com/gpu", "0=nvidia0", "1=nvidia1", "GPU-a=nvidia0", "GPU-b=nvidia1", "all=nvidia0,nvidia1")

// inventory has the directories a and b.
func inventory(t testing.TB, files map[string]string) *Inventory {
	top := t.TempDir()
	in := NewInventory([]string{top + "/a", top + "/b"}, slog.New(slog.DiscardHandler))
	in.dev = top + "/dev"
	rewrite(t, in, files)
	return in
}

func rewrite(t testing.TB, in *Inventory, files map[string]string) *Catalog {
	for name, text := range files {
		path := filepath.Join(in.dev, "..", name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	in.Doubt()
	return in.Catalog()
}

func gpuNames(c *Catalog) (names string) {
	for _, g := range c.gpus {
		names += " " + g.name
	}
	return strings.TrimSpace(strings.ReplaceAll(names, ".com/gpu=", ":"))
}

func TestEachGPUCountsOnce(t *testing.T) {
	amd := spec("amd.com/gpu", "0=dri/card1,dri/renderD128,kfd", "1=dri/card2,dri/renderD129,kfd",
		"all=dri/card1,dri/renderD128,dri/card2,dri/renderD129,kfd")
	for name, c := range map[string]struct {
		specs []string
		want  string
	}{
		"index, UUID and all": {[]string{nvidia}, "nvidia:0 nvidia:1"},
		"a shared file":       {[]string{amd}, "amd:0 amd:1"},
		"one GPU":             {[]string{spec("amd.com/gpu", "all=dri/card1,kfd", "0=dri/card1,kfd")}, "amd:0"},
		"only all":            {[]string{spec("nvidia.com/gpu", "all=dxg")}, "nvidia:all"},
		"by number":           {[]string{spec("a.com/gpu", "10=c", "2=b", "GPU-x=a", "0=a")}, "a:0 a:2 a:10"},
		"two vendors":         {[]string{nvidia, amd}, "amd:0 amd:1 nvidia:0 nvidia:1"},
		"no GPU":              {[]string{spec("a.com/fpga", "0=a")}, ""},
		"parts of a GPU": {
			[]string{spec("nvidia.com/gpu", "0:0=nvidia0,cap1", "0:1=nvidia0,cap2", "MIG-a=nvidia0,cap1", "1=nvidia1")},
			"nvidia:0:0 nvidia:0:1 nvidia:1",
		},
		"kinds of other tools": {
			[]string{
				spec("management.nvidia.com/gpu", "all=nvidia0,nvidia1,nvidiactl"), nvidia,
				spec("k8s.device-plugin.nvidia.com/gpu", "GPU-a=nvidia0,dri/card0"),
			},
			"nvidia:0 nvidia:1",
		},
	} {
		files := map[string]string{}
		for i, text := range c.specs {
			files[fmt.Sprintf("a/%d.yaml", i)] = text
		}
		got := inventory(t, files).Catalog()
		if gpuNames(got) != c.want || got.Problems != nil || got.HasGPUSpec != (c.want != "") {
			t.Errorf("%s: got %q, want %q; %q", name, gpuNames(got), c.want, got.Problems)
		}
	}
}

func TestNoGPUIsGivenTwice(t *testing.T) {
	in := inventory(t, map[string]string{"a/n.yaml": nvidia})
	c := in.Catalog()
	first, err := c.Choose([]string{"nvidia.com/gpu=0", "nvidia.com/gpu=GPU-a"}, 1, Held{})
	if want := (Choice{[]string{"nvidia.com/gpu=0"}, []uint32{0}, []string{"/dev/nvidia0"}}); !cmp.Equal(first, want) {
		t.Fatal(first, err)
	}
	held := Held{Parts: first.Parts}
	for _, names := range [][]string{{"nvidia.com/gpu=GPU-a"}, {"nvidia.com/gpu=all"}, nil} {
		if got, err := c.Choose(names, 2, held); err != ErrBusy {
			t.Errorf("%q: %v, %v", names, got, err)
		}
	}
	if got, _ := c.Choose(nil, 1, Held{Numbers: []uint32{0}}); !cmp.Equal(got.GPUs, []uint32{1}) {
		t.Errorf("beside a task that began without a spec: %v", got)
	}
	if _, err := c.Choose(nil, 3, held); !errors.Is(err, dc.Unavailable) {
		t.Errorf("more than the node has: %v", err)
	}
	c = rewrite(t, in, map[string]string{"a/n.yaml": spec("nvidia.com/gpu", "0=nvidia1", "1=nvidia0")})
	if got, err := c.Choose(nil, 1, held); !cmp.Equal(got.Parts, []string{"/dev/nvidia1"}) {
		t.Errorf("after the indexes were swapped: %v, %v", got, err)
	}
}

func TestProblemsAreReportedAndLeaveTheRest(t *testing.T) {
	edits := func(text string) string {
		return "cdiVersion: 0.6.0\nkind: a.com/x\ndevices: [{name: a, containerEdits: {" + text + "}}]\n"
	}
	for text, want := range map[string]string{
		"":                                      "x.yaml is ignored",
		edits("mounts: [null]"):                 "x.yaml is ignored",
		"kind: [":                               "x.yaml is ignored",
		spec("a.com/x", "a=pts/0"):              "cannot have a device file at /dev/pts/0",
		spec("a.com/x", "a=../etc"):             "cannot have a device file",
		spec("a.com/x", "a=nvidia0"):            "has the files of 1 GPUs and reserves 0",
		spec("nvidia.com/gpu", "GPU-b=nvidia1"): "have devices of the same name",
		edits("deviceNodes: [{path: /dev/no-such}]"):                 "/dev/no-such",
		edits("mounts: [{hostPath: /no/such, containerPath: /a}]"):   "/no/such: no such file",
		edits("mounts: [{hostPath: /etc, containerPath: /dc/data}]"): "cannot have a mount at /dc/data",
		edits("hooks: [{hookName: prestart, path: /no/such}]"):       "the hook /no/such",
		edits("hooks: [{hookName: poststop, path: /bin/true}]"):      "the poststop hooks",
	} {
		c := inventory(t, map[string]string{"a/n.yaml": nvidia, "a/x.yaml": text}).Catalog()
		if len(c.Problems) != 1 || !strings.Contains(c.Problems[0], want) || strings.Count(c.Problems[0], ";") != 1 ||
			c.GPUs() != 2 {
			t.Errorf("%q: %d GPUs, and %q; want %q", text, c.GPUs(), c.Problems, want)
		}
	}
}

func TestTheInventoryFollowsItsFiles(t *testing.T) {
	in := inventory(t, map[string]string{"dev/nvidia0": ""})
	if c := in.Catalog(); c.HasGPUSpec || !strings.Contains(fmt.Sprint(c.Problems), "nvidia-ctk cdi generate --output=") {
		t.Errorf("without a spec: %+v", c)
	}
	c := rewrite(t, in, map[string]string{"a/n.yaml": nvidia, "b/n.yaml": spec("nvidia.com/gpu", "1=nvidia1", "2=nvidia2")})
	if in.looked = in.looked.Add(-lookEvery); in.Catalog() != c || c.GPUs() != 3 || c.Problems != nil {
		t.Errorf("with two directories: %+v", c)
	}
	if err := unix.Mkfifo(in.dirs[0]+"/fifo.json", 0o600); err != nil {
		t.Fatal(err)
	}
	if c := rewrite(t, in, map[string]string{"a/n.yaml": "", "b/n.yaml": ""}); !c.HasGPUSpec || c.GPUs() != 0 {
		t.Errorf("while the specs are rewritten: %+v", c)
	}
}

func TestTheHostsFilesCountAndNotTheNumbersOfASpec(t *testing.T) {
	link := t.TempDir() + "/card"
	in := inventory(t, map[string]string{"a/a.yaml": `{cdiVersion: 0.6.0, kind: amd.com/gpu, devices: [{name: "0",
  containerEdits: {deviceNodes: [{path: /dev/card, hostPath: ` + link + `, type: c, major: 1, minor: 7}]}}]}`})
	for _, target := range []string{"/dev/zero", "/dev/null", "/dev/no-such", "/etc/passwd", "/dev/zero"} {
		if err := errors.Join(os.RemoveAll(link), os.Symlink(target, link)); err != nil {
			t.Fatal(err)
		}
		in.looked, in.checked = in.looked.Add(-lookEvery), in.checked.Add(-retryEvery)
		c, host := in.Catalog(), unix.Stat_t{}
		if unix.Stat(target, &host) != nil || host.Rdev == 0 {
			if c.GPUs() != 0 || c.lostGPU == nil || !strings.Contains(fmt.Sprint(c.Problems), link) {
				t.Errorf("%s: %+v", target, c)
			}
			continue
		}
		if c.GPUs() != 1 || c.lostGPU != nil {
			t.Fatalf("%s: %+v", target, c)
		}
		if got, err := c.Resolve([]string{"amd.com/gpu=0"}); err != nil || got.Files[0].Number != host.Rdev {
			t.Errorf("%s: %+v, %v", target, got, err)
		}
	}
}

func FuzzSpec(f *testing.F) {
	f.Add(nvidia)
	f.Add("cdiVersion: 0.6.0\nkind: a.com/gpu\ndevices: [{name: a, containerEdits: {env: [A=b], mounts: [null]}}]")
	f.Fuzz(func(t *testing.T, text string) {
		c := inventory(t, map[string]string{"a/x.yaml": text}).Catalog()
		c.Labels()
		if all, err := c.Choose(nil, c.GPUs(), Held{}); err != nil {
			t.Fatal(err)
		} else if _, err := c.Choose(nil, 1, Held{Parts: all.Parts}); err == nil {
			t.Fatal("a GPU is given twice")
		}
	})
}

// FuzzName compares the check of job specs with CDI's own.
func FuzzName(f *testing.F) {
	for _, name := range []string{"nvidia.com/gpu=0:1", "ab/cd=_", "ab/cd=e-", "/dev/fuse", "a.b/c.d=E_f", "1a/bc=d"} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		if ours := jobspec.CheckDeviceName(name) == nil; ours != parser.IsQualifiedName(name) &&
			len(name) <= dc.MaxDeviceNameBytes {
			t.Errorf("%q: accepted: %v", name, ours)
		}
	})
}
