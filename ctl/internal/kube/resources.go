package kube

import (
	"cmp"
	"fmt"
	"math/big"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
)

// defaultReservation is the memory that is reserved for a pod that asks for none. It is no limit.
const defaultReservation = 128 * dc.MiB

var quantityForm = lazyregexp.New(`^\+?(\d{1,20}\.?\d{0,20}|\.\d{1,20})(?:([KMGTPE]i|[numkMGTPE])|([eE][-+]?\d\d?))?$`)

var quantitySuffixes = map[string]string{
	"": "1", "n": "1e-9", "u": "1e-6", "m": "1e-3", "k": "1e3", "M": "1e6", "G": "1e9", "T": "1e12", "P": "1e15",
	"E": "1e18", "Ki": "0x1p10", "Mi": "0x1p20", "Gi": "0x1p30", "Ti": "0x1p40", "Pi": "0x1p50", "Ei": "0x1p60",
}

// quantity reads a quantity of Kubernetes in units of 1/scale, rounded up. Package units cannot: its M is 2^20.
func (f *field) quantity(scale int64) int64 {
	if f.text() == "" {
		return 0
	}
	if m := quantityForm.FindStringSubmatch(f.value); m != nil {
		n, _ := new(big.Rat).SetString(m[1] + m[3])
		unit, _ := new(big.Rat).SetString(quantitySuffixes[m[2]])
		n.Mul(n, unit).Mul(n, big.NewRat(scale, 1))
		whole, rest := new(big.Int).QuoRem(n.Num(), n.Denom(), new(big.Int))
		if whole.BitLen() <= 50 {
			return whole.Int64() + int64(rest.Sign())
		}
	}
	f.leave("must be a quantity such as 500m or 64Mi, below 1Pi")
	return 0
}

// setResources gives the task what Kubernetes gives the pod as a whole.
func (w *workload) setResources() {
	s := &w.spec
	cpu, cpuLimit := w.resource("cpu", 1000)
	if cpu > 0 {
		s.CPU = fmt.Sprintf("%dm", cpu)
	}
	if cpuLimit > 0 {
		s.CPULimit = fmt.Sprintf("%dm", max(cpuLimit, 10)) // the kernel's least
	}
	memory, memoryLimit := w.resource("memory", 1)
	if memory == 0 {
		if memory = defaultReservation; memoryLimit > 0 {
			memory = min(memory, memoryLimit)
		}
	}
	if s.Memory, s.MemoryLimit = mebibytes(memory), "none"; memoryLimit > 0 {
		s.MemoryLimit = mebibytes(max(memory, memoryLimit))
	}
	if s.MemoryLimit == s.Memory {
		s.MemoryLimit = ""
	}
	if disk, limit := w.resource("ephemeral-storage", 1); max(disk, limit) > 0 {
		if s.Disk = mebibytes(max(disk, limit)); limit == 0 {
			w.pod.get("containers").leave("the request of ephemeral-storage is also a limit for a contained task")
		}
	}
	s.GPU, _ = w.resource("nvidia.com/gpu", 1)
}

// memoryBound is a size that only the task's memory limit, or else its node, keeps a tmpfs from reaching.
func (w *workload) memoryBound() string {
	if w.spec.MemoryLimit == "none" {
		return "1024G"
	}
	return cmp.Or(w.spec.MemoryLimit, w.spec.Memory)
}

// resource adds up the containers that run together, and takes an init container's amount if that is more. The limit
// is 0 unless every container has one, since one limit holds for all of them.
func (w *workload) resource(name string, scale int64) (request, limit int64) {
	var initRequest, initLimit int64
	var limited []*field
	for _, k := range w.containers {
		limits, requests := k.get("resources", "limits", name), k.get("resources", "requests", name)
		most := limits.quantity(scale)
		least := most
		if requests.exists() {
			least = requests.quantity(scale)
		}
		if most > 0 {
			limited = append(limited, limits)
		}
		if k.once {
			initRequest, initLimit = max(initRequest, least), max(initLimit, most)
		} else {
			request, limit = request+least, limit+most
		}
	}
	request, limit = max(request, initRequest), max(limit, initLimit)
	if whole := w.pod.get("resources", "requests", name); whole.exists() {
		request = whole.quantity(scale)
	}
	if whole := w.pod.get("resources", "limits", name); whole.exists() {
		most := whole.quantity(scale)
		for _, f := range limited {
			if f.quantity(scale) < most {
				f.leave("the programs of a task share one limit, which is the pod's")
			}
		}
		if request == 0 && !w.pod.get("resources", "requests", name).exists() {
			request = most
		}
		return request, most
	}
	if len(limited) == len(w.containers) || name == "nvidia.com/gpu" {
		return request, limit
	}
	for _, f := range limited {
		f.leave("the programs of a task share one limit, and another container has none; so the spec has none")
	}
	return request, 0
}
