#!/bin/sh
# Starts three nodes in containers, with an upstream behind them.
#
#   sh config/deploy/up.sh [BINARY]
set -eu
here=$(cd "$(dirname "$0")" && pwd)
program=docker-compose
if docker compose version >/dev/null 2>&1; then program="docker compose"; fi
compose() { $program --file "$here/compose.yaml" --project-name quorumgate "$@"; }
PGO=${PGO:-off} CONTROLLER=off SIMULATOR=off sh "$here/image.sh" "$@"
compose up --detach
for node in node-1 node-2 node-3; do
    compose exec -T "$node" /quorumgate cluster join
done
# A token is printed only once, so each run replaces it.
compose exec -T node-1 /quorumgate operator remove console >/dev/null 2>&1 || true
token=$(compose exec -T node-1 /quorumgate operator add console --role operator 2>/dev/null)
cat <<TEXT

Three nodes are running. They share one limit per client address: a burst of 5 requests, and one more every 12 s.
  curl -i http://127.0.0.1:8101/          8102 and 8103 are the other nodes
Open the console at https://localhost:9443/. Its certificate is from the cluster's own CA, so the browser warns. Log in with:
  $token
Change the limit:
  docker exec quorumgate-node-1 /quorumgate show > gateway.yaml
  docker exec -i quorumgate-node-1 /quorumgate apply - < gateway.yaml
  docker exec quorumgate-node-1 /quorumgate rollback 1
Remove the containers, their network and their volumes:
  $program --file "$here/compose.yaml" --project-name quorumgate down --volumes
TEXT
