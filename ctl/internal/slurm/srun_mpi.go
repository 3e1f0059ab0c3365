package slurm

import (
	"fmt"
	"strings"
)

// noPMIx makes MPI_Init of Open MPI 5 fail, with the advice to use mpirun. That release speaks only PMIx, and without a
// server it takes each rank for a whole program. It does not if a namespace comes without a rank. mpirun sets both.
const noPMIx = "PMIX_NAMESPACE=srun-does-not-serve-pmix"

// onlyPMI1 goes with noPMIx. Otherwise MPICH 5 aborts, because it finds the variables of two protocols.
const onlyPMI1 = "MPIR_CVAR_PMI_VERSION=1"

func (o *stepOptions) setMPI(e *Env, v string) error {
	switch {
	case v == "list":
		fmt.Fprint(e.Stdout, "MPI plugin types are...\n\tnone\n\tpmi2\n")
		return exitStatus(0)
	case v == "none" || v == "pmi2" || v == "pmix" || strings.HasPrefix(v, "pmix_v"):
		o.noPMI, o.wantsPMIx = v == "none", strings.HasPrefix(v, "pmix")
		return nil
	}
	return fmt.Errorf("%.60q is not supported; pmi2 serves programs that speak PMI-1, as MPICH's do", v)
}
