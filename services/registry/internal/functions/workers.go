package functions

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/spec"
)

// functionInfo returns the workers that serve a function.
func (p *Provider) functionInfo(ctx context.Context, q wire.FunctionInfoRequest) (wire.FunctionDetail, error) {
	f := clientwire.FunctionSpec{Namespace: cmp.Or(q.Namespace, protocol.DefaultNamespace), ID: q.FunctionID}
	info := wire.FunctionDetail{FunctionID: f.ID, Namespace: f.Namespace}
	if err := cmp.Or(scope.CheckNamespace(f.Namespace), scope.CheckFunction(f.ID)); err != nil {
		return info, err
	}
	if own := builtinWorkerName(f); own != "" {
		info.Workers = []string{own}
	} else {
		workers, err := p.workers(ctx)
		if err != nil {
			return info, err
		}
		info.Workers = functionWorkers(workers, f)
	}
	if len(info.Workers) == 0 {
		return info, protocol.Errorf(protocol.CodeFunctionNotFound, "no worker serves function %s in namespace %s: start its worker", f.ID, f.Namespace)
	}
	info.WorkerName = info.Workers[0]
	return info, nil
}

// functionWorkers returns the sorted names of the workers that serve a function.
func functionWorkers(workers []wire.Worker, f clientwire.FunctionSpec) []string {
	var names []string
	for _, w := range workers {
		if slices.ContainsFunc(w.Functions, func(served clientwire.ServedFunction) bool { return served.FunctionSpec == f }) {
			names = append(names, w.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// builtinWorkerName returns the worker name under which a built-in function is listed, or the empty
// string if f is not built in.
func builtinWorkerName(f clientwire.FunctionSpec) string {
	switch {
	case !f.IsReserved():
		return ""
	case slices.Contains(clientwire.ProviderFunctions(), f.ID):
		return wire.ProviderWorker
	default:
		return wire.MeshWorker
	}
}

// workersList lists the workers by name, without their ids. In every namespace that is in
// use, it adds the pseudo-worker under which the built-in functions are listed.
func (p *Provider) workersList(ctx context.Context, q wire.WorkersListRequest) (wire.WorkersList, error) {
	if q.Namespace != "" {
		if err := scope.CheckNamespace(q.Namespace); err != nil {
			return wire.WorkersList{}, err
		}
	}
	namespaces := map[string]bool{cmp.Or(q.Namespace, protocol.DefaultNamespace): true}
	all := []wire.ListedWorker{}
	workers, err := p.workers(ctx)
	if err != nil {
		return wire.WorkersList{}, err
	}
	for _, w := range workers {
		namespaces[spec.Namespace(&w)] = true
		all = append(all, listedWorker(&w))
	}
	for namespace := range namespaces {
		all = append(all, newListedWorker(wire.MeshWorker, namespace, clientwire.ProjectFunctions()))
	}
	all = append(all, newListedWorker(wire.ProviderWorker, protocol.DefaultNamespace, clientwire.ProviderFunctions()))
	all = slices.DeleteFunc(all, func(w wire.ListedWorker) bool { return q.Namespace != "" && w.Namespace != q.Namespace })
	slices.SortStableFunc(all, func(a, b wire.ListedWorker) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name), cmp.Compare(a.ConnectedAt, b.ConnectedAt))
	})
	return wire.WorkersList{Workers: all}, nil
}

const connected = "connected"

func listedWorker(w *wire.Worker) wire.ListedWorker {
	one := newListedWorker(w.Name, spec.Namespace(w), []string{})
	one.ConnectedAt = w.Since.UnixMilli()
	for _, f := range w.Functions {
		one.Functions = append(one.Functions, f.ID)
	}
	slices.Sort(one.Functions)
	one.Functions = slices.Compact(one.Functions)
	one.Count = len(one.Functions)
	return one
}

func newListedWorker(name, namespace string, functions []string) wire.ListedWorker {
	return wire.ListedWorker{Name: name, Namespace: namespace, Status: connected, Functions: functions, Count: len(functions)}
}
