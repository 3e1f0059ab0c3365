package devices

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"tags.cncf.io/container-device-interface/pkg/cdi"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// A gpu is what one task can hold: a whole GPU, or a part that has device files of its own.
type gpu struct {
	*device          // its first name
	own     []string // the parts that no other GPU has
}

// partsOf returns what tells a device from others, whatever it is called: the sorted paths of its files, or without
// any a digest of its edits.
func partsOf(d *cdi.Device) (parts []string) {
	for _, n := range d.ContainerEdits.DeviceNodes {
		parts = append(parts, n.Path)
	}
	if parts == nil {
		edits, _ := json.Marshal(d.ContainerEdits) // they were read from JSON or YAML
		return []string{fmt.Sprintf("%x", xxhash.Sum64(edits))}
	}
	return slices.Compact(slices.Sorted(slices.Values(parts)))
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(part string) bool { return slices.Contains(b, part) })
}

func includes(whole, some []string) bool {
	return !slices.ContainsFunc(some, func(part string) bool { return !slices.Contains(whole, part) })
}

// findGPUs counts each GPU once, although specs name it by index, by UUID, within all, and under several kinds.
func findGPUs(all []*device) (gpus []gpu) {
	for len(all) > 0 {
		n := 1
		for n < len(all) && all[n].GetSpec().Kind == all[0].GetSpec().Kind {
			n++
		}
		earlier := gpus
		for _, g := range gpusOfKind(all[:n]) {
			if !slices.ContainsFunc(earlier, func(e gpu) bool { return overlap(e.own, g.parts) }) {
				gpus = append(gpus, g)
			}
		}
		all = all[n:]
	}
	return gpus
}

// gpusOfKind returns the devices that include no other. all is one only where it is alone, as under WSL.
func gpusOfKind(kind []*device) (gpus []gpu) {
	for i, d := range kind {
		isGroupOrAlias := jobspec.GPUsInName(d.name) == jobspec.AllGPUs && len(kind) > 1
		for j, other := range kind {
			smaller := len(other.parts) < len(d.parts)
			if jobspec.GPUsInName(other.name) == 1 && includes(d.parts, other.parts) && (smaller || j < i) {
				isGroupOrAlias = true
			}
		}
		if jobspec.GPUsInName(d.name) != 0 && !isGroupOrAlias {
			gpus = append(gpus, gpu{device: d})
		}
	}
	for i, g := range gpus {
		gpus[i].own = slices.DeleteFunc(slices.Clone(g.parts), func(part string) bool { // such as /dev/kfd
			return slices.ContainsFunc(gpus, func(o gpu) bool { return o.device != g.device && slices.Contains(o.parts, part) })
		})
		if len(gpus[i].own) == 0 {
			gpus[i].own = g.parts
		}
	}
	return gpus
}

func (c *Catalog) gpusOf(d *device) (numbers []uint32) {
	for number, g := range c.gpus {
		if overlap(g.own, d.parts) || d.Name == "all" && d.GetSpec().Kind == g.GetSpec().Kind {
			numbers = append(numbers, uint32(number))
		}
	}
	return numbers
}

// Held is what tasks hold. Parts stay true when a spec is rewritten, and numbers do not.
type Held struct {
	Parts   []string
	Numbers []uint32 // of tasks that began without a spec
}

// A Choice is what a task is to get.
type Choice struct {
	Names []string // for [Catalog.Resolve]
	GPUs  []uint32 // ascending
	Parts []string // of those GPUs
}

// ErrBusy says that a task can have its GPUs once another task has ended.
var ErrBusy = errors.New("its GPUs are in use")

// Choose takes the named devices, and the free GPUs with the lowest numbers until there are count. A name that ends in
// /gpu=all limits the choice to its GPUs. The error is ErrBusy, or dc.Unavailable if the node lacks something.
func (c *Catalog) Choose(names []string, count int, held Held) (choice Choice, _ error) {
	var named, pool []uint32
	for _, name := range names {
		switch d := c.offered[name]; {
		case d == nil:
			return Choice{}, dc.Errorf(dc.Unavailable, "", "", "its node does not have the device %s", name)
		case jobspec.GPUsInName(name) == jobspec.AllGPUs:
			pool = append(pool, d.gpus...)
		case len(d.gpus) == 0 || !slices.Contains(named, d.gpus[0]):
			named, choice.Names = append(named, d.gpus...), append(choice.Names, name)
			choice.Parts = append(choice.Parts, gpuParts(d)...)
		}
	}
	choice.GPUs = slices.Clone(named)
	eligible, busy := len(named), false
	for i, g := range c.gpus {
		number := uint32(i)
		free := !overlap(g.own, held.Parts) && !slices.Contains(held.Numbers, number)
		if slices.Contains(named, number) {
			busy = busy || !free
			continue
		}
		if pool != nil && !slices.Contains(pool, number) {
			continue
		}
		if eligible++; free && len(choice.GPUs) < count {
			choice.GPUs, choice.Names = append(choice.GPUs, number), append(choice.Names, g.name)
			choice.Parts = append(choice.Parts, g.parts...)
		}
	}
	switch slices.Sort(choice.GPUs); {
	case eligible < count:
		return Choice{}, dc.Errorf(dc.Unavailable, "", "", "its node has %d of the %d GPUs that it needs", eligible, count)
	case busy || len(choice.GPUs) < count:
		return Choice{}, ErrBusy
	}
	return choice, nil
}

func gpuParts(d *device) []string {
	if len(d.gpus) == 0 {
		return nil
	}
	return d.parts
}

// find also knows the GPUs whose names did not fit into the node's offer.
func (c *Catalog) find(name string) *device {
	if i := slices.IndexFunc(c.gpus, func(g gpu) bool { return g.name == name }); i >= 0 {
		return c.gpus[i].device
	}
	return c.offered[name]
}
