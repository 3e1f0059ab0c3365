package devices

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"tags.cncf.io/container-device-interface/pkg/cdi"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// maxProblems is how many problems of a catalog are reported. The others show when those are fixed.
const maxProblems = 16

// A Catalog is not changed once it is made.
type Catalog struct {
	// HasGPUSpec says that the node's GPUs are those of its specs, whatever its label gpu says.
	HasGPUSpec bool
	// Problems each have the form "fault; advice".
	Problems []string

	offered map[string]*device
	gpus    []gpu // by number

	gpuFiles string // see describeGPUFiles
	lostGPU  error  // why the first GPU that a task could not have is left out
}

// A device is one name in a spec.
type device struct {
	*cdi.Device
	name  string   // in full
	parts []string // see partsOf
	gpus  []uint32 // the numbers of those that it gives access to
}

// load offers all devices that a task could have now.
func load(files []specFile) *Catalog {
	c := &Catalog{offered: map[string]*device{}}
	all := c.usable(c.read(files))
	c.gpus = findGPUs(all)
	c.gpuFiles = c.describeGPUFiles()
	for _, d := range all {
		d.gpus = c.gpusOf(d)
		switch reserved := jobspec.GPUsInName(d.name); {
		case reserved == jobspec.AllGPUs && len(d.gpus) == 0:
		case reserved != jobspec.AllGPUs && reserved != len(d.gpus):
			c.report("the device %s is left out, because it has the files of %d GPUs and reserves %d; "+
				"give each GPU a name of its own in the class gpu", d.name, len(d.gpus), reserved)
		case len(c.offered) == dc.MaxNodeDevices:
			c.report("it has more than %d names of devices (MaxNodeDevices); remove some", dc.MaxNodeDevices)
		default:
			c.offered[d.name] = d
		}
	}
	return c
}

func (c *Catalog) report(format string, args ...any) {
	problem := strings.ToValidUTF8(fmt.Sprintf(format, args...), "?")
	if len(c.Problems) < maxProblems && !slices.Contains(c.Problems, problem) {
		c.Problems = append(c.Problems, problem)
	}
}

// oneLine makes a cause fit into a problem, whose only semicolon comes before the advice.
func oneLine(cause string) string {
	return fmt.Sprintf("%.300s", strings.ReplaceAll(strings.Join(strings.Fields(cause), " "), ";", ","))
}

// read returns the devices by name. As in CDI's own cache, two files of one directory that have a name both lose it.
// That cache is not used, because it would wait for ever on a FIFO.
func (c *Catalog) read(files []specFile) map[string]*cdi.Device {
	byName, conflicts := map[string]*cdi.Device{}, map[string]bool{}
	for _, f := range files {
		var spec *cdi.Spec
		if f.fault == "" {
			var err error
			if spec, err = readSpec(f); err != nil {
				f.fault = err.Error()
			}
		}
		if f.fault != "" {
			c.report("the CDI spec %s is ignored: %s; generate it again, or remove it", f.path, oneLine(f.fault))
			continue
		}
		for _, listed := range spec.Devices {
			d := spec.GetDevice(listed.Name)
			name := d.GetQualifiedName()
			other := byName[name]
			if conflicts[name] = other != nil && other.GetSpec().GetPriority() == f.priority; conflicts[name] {
				c.report("the CDI specs %s and %s have devices of the same name; remove one of them",
					other.GetSpec().GetPath(), f.path)
			}
			byName[name] = d
		}
	}
	maps.DeleteFunc(byName, func(name string, _ *cdi.Device) bool { return conflicts[name] })
	return byName
}

// readSpec keeps the daemon alive, since the library panics at an empty item in a list of mounts or device nodes.
func readSpec(f specFile) (_ *cdi.Spec, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("it cannot be read, perhaps for an empty item in a list (%v)", cause)
		}
	}()
	return cdi.ReadSpec(f.path, f.priority)
}

// usable returns the devices that can be resolved, in the order of compareNames.
func (c *Catalog) usable(byName map[string]*cdi.Device) (all []*device) {
	for _, name := range slices.SortedFunc(maps.Keys(byName), compareNames) {
		d := &device{Device: byName[name], name: name}
		path := d.GetSpec().GetPath()
		if _, err := resolve([]*device{d}); err != nil {
			c.report("a device of the CDI spec %s is left out: %s; load its driver, or generate the spec again",
				path, oneLine(err.Error()))
			if jobspec.GPUsInName(name) != 0 {
				c.lostGPU = cmp.Or(c.lostGPU, fmt.Errorf("%s of %s: %s", name, path, oneLine(err.Error())))
			}
			continue
		}
		if err := jobspec.CheckDeviceName(name); err != nil {
			c.report("a device of the CDI spec %s is left out: %s; rename it", path, oneLine(err.Error()))
			continue
		}
		for _, kind := range skippedHooks(d) {
			c.report("the %s hooks of the CDI spec %s are not run; make them createContainer hooks", kind, path)
		}
		d.parts, all = partsOf(d.Device), append(all, d)
	}
	return all
}

// compareNames puts a vendor's plain kind before those of its other tools, such as management.nvidia.com/gpu. Within a
// kind the indexes come first, ascending, so that a GPU's number is its vendor's.
func compareNames(a, b string) int {
	kindA, nameA, _ := strings.Cut(a, "=")
	kindB, nameB, _ := strings.Cut(b, "=")
	return cmp.Or(cmp.Compare(len(kindA), len(kindB)), cmp.Compare(kindA, kindB),
		slices.Compare(indexOf(nameA), indexOf(nameB)), cmp.Compare(nameA, nameB))
}

// indexOf reads 3, or 3:1 for a part of a GPU. Other names come after all indexes.
func indexOf(name string) (index []int) {
	for digits := range strings.SplitSeq(name, ":") {
		n, err := strconv.ParseUint(digits, 10, 16)
		if err != nil {
			return []int{1 << 16}
		}
		index = append(index, int(n))
	}
	return index
}

// GPUs is how many the node has.
func (c *Catalog) GPUs() int { return len(c.gpus) }

// Labels tell the scheduler which names the node offers; see [jobspec.DeviceLabel].
func (c *Catalog) Labels() map[string]string {
	labels := map[string]string{}
	for name, d := range c.offered {
		value := jobspec.SharedDevice
		switch jobspec.GPUsInName(name) {
		case jobspec.AllGPUs:
			value = strconv.Itoa(len(d.gpus))
		case 1:
			value = strconv.Itoa(int(d.gpus[0]))
		}
		labels[jobspec.DeviceLabel(name)] = value
	}
	return labels
}

// IsShared tells whether the node offers a name that stands for no GPU.
func (c *Catalog) IsShared(name string) bool {
	return c.offered[name] != nil && jobspec.GPUsInName(name) == 0
}

// HasRDMA tells whether the node offers a device whose users lock memory.
func (c *Catalog) HasRDMA() bool {
	for _, d := range c.offered {
		if slices.ContainsFunc(d.parts, isRDMA) {
			return true
		}
	}
	return false
}
