# shellcheck shell=bash
# For the parts that run containers: unpacks the images of old/ and new/, and makes their network.
# shellcheck source=tests/tests/system/packaging/part.sh
source "$(dirname "$0")/part.sh"
trap '(($? == 0)) || tail -n 8 logs/*.log' EXIT
export STAND_INS=${0%/*}/stand_ins GATEWAY=10.76.0.1 PYTHONDONTWRITEBYTECODE=1
export NO_PROXY='*' no_proxy='*' PATH=${binaries:?}:$PATH

mkdir logs volumes
touch hosts
for archive in */*-image.tar; do
    tag=${archive%/*}
    skopeo copy --quiet "docker-archive:$archive" "oci:oci:$tag"
    umoci unpack --image "oci:$tag" "bundles/$tag"
    # The image also has the tag that it was built with.
    version=${archive#*/epochd-}
    ln -s "$tag" "bundles/${version%-image.tar}"
done
# Without a fixed hardware address, a bridge changes it as ports come and go.
ip link add pods address 02:00:00:00:00:01 up type bridge
ip address add $GATEWAY/24 dev pods
