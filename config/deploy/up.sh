#!/bin/sh
# Starts three nodes in containers, with an upstream behind them.
#
#   sh config/deploy/up.sh [BINARY]
set -eu
here=$(dirname "$0")
compose() {
    if docker compose version >/dev/null 2>&1; then
        docker compose --file "$here/compose.yaml" --project-name quorumgate "$@"
    else
        docker-compose --file "$here/compose.yaml" --project-name quorumgate "$@"
    fi
}
PGO=${PGO:-off} sh "$here/image.sh" "$@"
compose up --detach
for node in node-1 node-2 node-3; do
    compose exec -T "$node" /quorumgate cluster join
done
cat <<'TEXT'

Three nodes are running. Each address may ask 5 times at once, and once more every 12 s, whichever it asks:
  curl -i http://127.0.0.1:8101/          8102 and 8103 are the other nodes
Change that:
  docker exec quorumgate-node-1 /quorumgate show > gateway.yaml
  docker exec -i quorumgate-node-1 /quorumgate apply - < gateway.yaml
  docker exec quorumgate-node-1 /quorumgate rollback 1
Remove it all:
  docker rm -fv $(docker ps -aq --filter label=com.docker.compose.project=quorumgate)
TEXT
