package jobspec

import (
	"fmt"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/work"
)

// AllGPUs is what [GPUsInName] returns for a name such as nvidia.com/gpu=all.
const AllGPUs = -1

// SharedDevice is the value of the label of a device that any number of tasks can have at once.
const SharedDevice = "shared"

// DeviceLabel returns the label by which a node offers a device. Its value is the number of a GPU, the count of the
// GPUs in all, or SharedDevice. For "" it is the prefix of all such labels.
func DeviceLabel(name string) string { return "dc.device/" + name }

// deviceForm is that of CDI's parser, which the programs that read specs do not link.
var deviceForm = lazyregexp.New(`^[A-Za-z]([\w.-]*[A-Za-z0-9])?/[A-Za-z]([\w.-]*[A-Za-z0-9])?=` +
	`[A-Za-z0-9]([\w.:-]*[A-Za-z0-9])?$`)

// CheckDeviceName says why a spec cannot name a device.
func CheckDeviceName(name string) error {
	switch {
	case len(name) > dc.MaxDeviceNameBytes:
		return fmt.Errorf("%.60q has more than %d bytes (MaxDeviceNameBytes)", name, dc.MaxDeviceNameBytes)
	case !deviceForm.MatchString(name):
		return fmt.Errorf("%.80q is not the name of a device in a CDI spec, such as vendor.com/class=name", name)
	}
	return nil
}

// GPUsInName returns how many GPUs the name of a device stands for: 0, 1 or AllGPUs.
func GPUsInName(name string) int {
	switch {
	case strings.HasSuffix(name, "/gpu=all"):
		return AllGPUs
	case strings.Contains(name, "/gpu="):
		return 1
	}
	return 0
}

// NamedGPUs lists the devices that are single GPUs.
func (s *Spec) NamedGPUs() []string {
	return slices.DeleteFunc(slices.Clone(s.Devices), func(name string) bool { return GPUsInName(name) != 1 })
}

// devices keeps them sorted, so that their order in a spec does not restart tasks.
func (s *Spec) devices() value {
	v := list(listForm, &s.Devices, func(name string) (string, error) {
		if slices.Contains(s.Devices, name) {
			return name, fmt.Errorf("%s is given twice", name)
		}
		return name, CheckDeviceName(name)
	}, same)
	add := v.set
	v.set = func(item string) error {
		defer func() { slices.Sort(s.Devices) }()
		return add(item)
	}
	return v
}

func (s *Spec) gpus() value {
	count := amount(&s.Need, work.GPU, 0)
	set := func(v string) error {
		if s.WantsAllGPUs = v == "all"; s.WantsAllGPUs {
			v = "0"
		}
		return count.set(v)
	}
	return value{amountForm, set, func() []string {
		if s.WantsAllGPUs {
			return []string{"all"}
		}
		return count.get()
	}}
}

// reserveNamedGPUs makes the GPUs in devices count as those of gpu do. No two tasks can have one of them.
func (s *Spec) reserveNamedGPUs() {
	hasAll := slices.ContainsFunc(s.Devices, func(name string) bool { return GPUsInName(name) == AllGPUs })
	s.WantsAllGPUs = s.WantsAllGPUs || hasAll && s.Need[work.GPU] == 0
	if named := len(s.NamedGPUs()); named > 0 {
		s.Need[work.GPU], s.Distinct = max(s.Need[work.GPU], int64(named)), true
	}
}

// deviceConstraints keep tasks to the nodes that have their devices.
func (s *Spec) deviceConstraints() (all []Constraint) {
	for _, name := range s.Devices {
		c := Constraint{DeviceLabel(name), "!=", ""}
		if GPUsInName(name) == AllGPUs && !s.WantsAllGPUs {
			c.Op, c.Value = ">=", fmt.Sprint(s.Need[work.GPU]-int64(len(s.NamedGPUs())))
		}
		all = append(all, c)
	}
	return all
}

// SetGPUs replaces `gpu: all` by a number. The text that is kept is then in YAML.
func (s *Submission) SetGPUs(count int64) error {
	s.Spec.WantsAllGPUs, s.Spec.Need[work.GPU] = false, max(count, s.Spec.Need[work.GPU])
	s.Text = s.Spec.YAML()
	_, err := ParseKept(s.Text, s.Sbatch) // it may have grown over the limit
	return err
}
