package etcd

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// servedVersion is the version of the etcd API that is served, not Moot's version. Below 3.5.13
// kube-apiserver silently disables WatchList, consistent reads from its cache and progress
// requests. RangeStream needs 3.7.
const servedVersion = "3.7.2"

// storageVersion is the etcd data schema that belongs to servedVersion.
const storageVersion = "3.7.0"

// maintenanceService implements the supported methods of the Maintenance service.
type maintenanceService struct {
	pb.UnimplementedMaintenanceServer
	identity
	store Store
}

// Status presents this node as a healthy single-member etcd cluster that is its own leader, because
// every node serves the whole API.
func (s *maintenanceService) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	revision, size := s.store.Revision(), s.store.Size()
	return &pb.StatusResponse{
		Header:           s.headerMessage(revision),
		Version:          servedVersion,
		StorageVersion:   storageVersion,
		DbSize:           size,
		DbSizeInUse:      size,
		Leader:           s.memberID,
		RaftTerm:         raftTerm,
		RaftIndex:        uint64(revision),
		RaftAppliedIndex: uint64(revision),
		DowngradeInfo:    &pb.DowngradeInfo{},
	}, nil
}

// Alarm lists alarms, and there are never any. On a full disk writes fail, and they work again as
// soon as there is space.
func (s *maintenanceService) Alarm(_ context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	if r.Action != pb.AlarmRequest_GET {
		return nil, status.Error(codes.Unimplemented, "alarms cannot be raised or cleared manually; writes resume automatically when there is free disk space")
	}
	return &pb.AlarmResponse{Header: s.headerMessage(s.store.Revision())}, nil
}

// clusterService implements the supported methods of the Cluster service.
type clusterService struct {
	pb.UnimplementedClusterServer
	identity
	store     Store
	name      string
	clientURL string
}

func (s *clusterService) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	return &pb.MemberListResponse{
		Header: s.headerMessage(s.store.Revision()),
		Members: []*pb.Member{{
			ID:         s.memberID,
			Name:       s.name,
			PeerURLs:   []string{s.clientURL},
			ClientURLs: []string{s.clientURL},
		}},
	}, nil
}
