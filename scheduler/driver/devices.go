package driver

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/devices"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// This file gives tasks the devices of the node's CDI specs (docs/design/devices.md).

// GPUs returns how many the node's CDI specs describe, or once did for running tasks. Without either, ok is false.
func (d *Driver) GPUs() (count int, ok bool) {
	c := d.devices.Catalog()
	held := 0 // with fewer than those, the node would have no space for any task
	for _, p := range d.processes() {
		if t := p.Task(); t != nil && len(t.GPUParts) > 0 {
			held += len(t.GPUs)
		}
	}
	return max(c.GPUs(), held), c.HasGPUSpec || held > 0
}

// DeviceGaps lists why tasks cannot have some of the node's devices. Each entry has the form "fault; advice".
func (d *Driver) DeviceGaps() []string {
	c := d.devices.Catalog()
	gaps := slices.Clone(c.Problems)
	for _, name := range d.cfg.DefaultDevices {
		if !c.IsShared(name) {
			gaps = append(gaps, fmt.Sprintf("no task gets the default device %s, which is a GPU or in no CDI spec; "+
				"add a spec for it, or change --default-device", name))
		}
	}
	if most := lockableBytes(); most != unix.RLIM_INFINITY && c.HasRDMA() {
		gaps = append(gaps, fmt.Sprintf("tasks with an RDMA device can lock only %d KiB; "+
			"start the daemon with CAP_SYS_RESOURCE, or with LimitMEMLOCK=infinity", most/dc.KiB))
	}
	return gaps
}

// ChooseDevices gives a task its devices, with GPUs that none of holders has. It returns false if the task has to wait
// for one of them to end. On a node without a spec, the task gets numbers up to what the label gpu promises.
func (d *Driver) ChooseDevices(t *Task, holders []*Task, labelled bool) (bool, error) {
	c, count := d.devices.Catalog(), int(t.Spec.Need[work.GPU])
	var held devices.Held
	for _, h := range holders {
		if held.Parts = append(held.Parts, h.GPUParts...); len(h.GPUParts) == 0 {
			held.Numbers = append(held.Numbers, h.GPUs...)
		}
	}
	names := slices.Clone(t.Spec.Devices)
	if (count > 0 || t.Spec.FromSbatch()) && !t.Spec.Private { // a network device would be a way out of its network
		for _, name := range d.cfg.DefaultDevices {
			if c.IsShared(name) && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	if !c.HasGPUSpec && labelled && len(held.Parts) == 0 { // or else it could open a GPU that a spec gave to another
		count = 0
	}
	choice, err := c.Choose(names, count, held)
	if errors.Is(err, devices.ErrBusy) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	t.catalog, t.Devices, t.GPUs, t.GPUParts = c, choice.Names, choice.GPUs, choice.Parts
	return true, nil
}

// sameDevices tells whether the sandbox of one task has just what another is to get.
func sameDevices(a, b *Task) bool {
	return slices.Equal(a.Devices, b.Devices) && (len(a.Devices) == 0 || a.catalog == b.catalog)
}

// provideDevices fills in the brief. Only a task that has GPUs without a spec gets all GPU files of the host.
func (p *Process) provideDevices() (err error) {
	d, t := p.driver, p.Task()
	if p.GPUs = len(t.GPUs) > 0 && len(t.GPUParts) == 0; len(t.Devices) == 0 {
		return nil
	}
	if err := d.probeShim(shim.DevicesArgument, "give devices to tasks", &d.shimGivesDevices); err != nil {
		return err
	}
	if p.Devices, err = t.catalog.Resolve(t.Devices); err != nil {
		d.devices.Doubt() // the node stops offering it, and the task goes elsewhere
		return dc.Errorf(dc.Unavailable, "", "", "its devices: %v", err)
	}
	if most := lockableBytes(); p.Devices.LockMemory && most != unix.RLIM_INFINITY {
		p.addNote(fmt.Sprintf("it can lock only %d KiB for its RDMA device: see dcctl doctor", most/dc.KiB))
	}
	return nil
}

// addDeviceGroups comes when the task's user is settled. A range of ids has no large gids.
func (p *Process) addDeviceGroups() {
	if p.Devices == nil {
		return
	}
	for _, gid := range p.Devices.Groups {
		if slices.Contains(p.Groups, gid) || p.HasRange() && gid >= dc.LastImageID {
			continue
		}
		if p.Groups = append(slices.Clone(p.Groups), gid); p.Docker != nil {
			p.Docker.Groups = append(p.Docker.Groups, gid)
		}
	}
}

// addDeviceEnv overrides the variables of the image and the spec, as podman does. CUDA and HIP number only the GPUs
// that a process can open, so those of a sandbox are counted from 0.
func (p *Process) addDeviceEnv(env map[string]string) {
	if p.Devices != nil {
		for _, e := range p.Devices.Env {
			name, value, _ := strings.Cut(e, "=")
			env[name] = value
		}
	}
	var onNode, visible []string
	for i, number := range p.Task().GPUs {
		onNode, visible = append(onNode, fmt.Sprint(number)), append(visible, strconv.Itoa(i))
	}
	if p.GPUs || !p.Sandbox {
		visible = onNode
	}
	if onNode != nil {
		env["DC_GPUS"], env["CUDA_VISIBLE_DEVICES"] = strings.Join(onNode, ","), strings.Join(visible, ",")
	}
}

// writeBundle adds the hooks of the task's devices to a container. They are root of its user namespace, and read the
// configuration to find its root.
func (p *Process) writeBundle(config *specs.Spec) error {
	file := p.path(p.bundleDir() + "/config.json")
	if p.Devices == nil || len(p.Devices.Hooks.CreateContainer) == 0 {
		return writeJSON(file, config)
	}
	if !p.HasRange() {
		return errors.New("the hooks of its devices need a user namespace, and its image has none; see dcctl doctor")
	}
	config.Hooks = &p.Devices.Hooks
	return errors.Join(writeJSON(file, config), os.Chown(file, 0, int(p.RootID)), os.Chmod(file, 0o640))
}

func (p *Process) locksMemory() bool { return p.Devices != nil && p.Devices.LockMemory }

// lockableBytes is the highest RLIMIT_MEMLOCK that a shim can set.
func lockableBytes() uint64 {
	var sets [2]unix.CapUserData
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	if unix.Capget(&header, &sets[0]) == nil && sets[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0 {
		return unix.RLIM_INFINITY
	}
	var own unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_MEMLOCK, &own) // it fails only for an unknown resource
	return own.Max
}
