//! Image library API: tag, inspect, save, push, search and prune the nodes' images.

use futures::future::join_all;
use roster_model::id::NodeId;
use roster_proto::wire::{self, failure::Kind, library_server::Library, request::Request as AgentRequest};
use tonic::{Code, Request, Response, Status};

use super::{
    self as images,
    share::{self, Reach, Shared, Sharing},
};
use crate::{
    cluster::Requester,
    images::ImagesApi,
    nodes::broker::{AskErrors, NodeRequestError, Part},
    requests::{filter::resolve_node, redaction::Redaction, validate::image_reference_allowed},
    rpc::{
        forward::requester,
        reply::{self, Reply, ReplyStream},
    },
    security::auth::access_of,
};

#[tonic::async_trait]
impl Library for ImagesApi {
    type SaveStream = ReplyStream<wire::ImageArchive>;
    type PushStream = ReplyStream<wire::ImagePushed>;

    async fn tag(&self, request: Request<wire::TagImageRequest>) -> Reply<wire::TagImageResponse> {
        let requester = requester(&request)?;
        let wire::TagImageRequest { reference, name } = request.into_inner();
        checked(&name)?;
        let tag = wire::ImageTag { reference, name: name.clone() };
        let nodes = images::nodes(&self.cluster.read(), &[])?;
        let answers = nodes
            .iter()
            .map(|node| async { self.broker.request(node, AgentRequest::ImageTag(tag.clone())).await?.images().await });
        let (mut images, mut absent, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        for answer in join_all(answers).await {
            match answer {
                Ok(more) => images.extend(more),
                Err(error @ NodeRequestError::Failed { kind: Kind::NotFound, .. }) => absent.push(error),
                Err(error) => errors.push(error),
            }
        }
        // A missing image is an error only if no node has it.
        match (errors.is_empty(), images.is_empty()) {
            (false, _) => {
                let tagged: Vec<String> = images.into_iter().map(|image| image.node).collect();
                Err(images::partial_failure(errors, "it was tagged on", &tagged))
            }
            (true, true) => Err(AskErrors(absent).into()),
            (true, false) => {
                let tags = images::creators::tags(std::slice::from_ref(&name), &images[0].id);
                images::creators::record(&self.cluster, &requester, tags, false).await;
                let state = self.cluster.read();
                let images = images.into_iter().map(|image| wire::ImageInfo { names: vec![name.clone()], ..image });
                let sharing = Sharing {
                    cluster: &self.cluster,
                    state: &state,
                    broker: &self.broker,
                    reach: Reach::Named,
                    base: "",
                    refused: Vec::new(),
                };
                let Shared { images, problems } = sharing.all(images.collect()).await;
                Ok(Response::new(wire::TagImageResponse { images, problems }))
            }
        }
    }

    async fn inspect(&self, request: Request<wire::InspectImageRequest>) -> Reply<wire::ImageDetails> {
        let access = access_of(request.extensions());
        let redaction = Redaction::for_caller(request.extensions());
        let wire::InspectImageRequest { reference, node } = request.into_inner();
        let (_, mut details) = self.found(&reference, &node).await?;
        images::creators::add(&self.cluster.read(), access, details.image.as_mut_slice());
        redaction.redact_image(&mut details);
        Ok(Response::new(details))
    }

    async fn save(&self, request: Request<wire::SaveImageRequest>) -> Reply<Self::SaveStream> {
        let wire::SaveImageRequest { reference, node } = request.into_inner();
        let (node, _) = self.found(&reference, &node).await?;
        let save = wire::ImageSave { reference, base: String::new(), to_node: false, present: Vec::new() };
        let mut archive = self.broker.request(&node, AgentRequest::ImageSave(save)).await?;
        Ok(reply::stream(&self.shutdown, |replies| async move {
            while let Some(part) = archive.next().await {
                let Part::Archive(data) = part? else {
                    return Err(Status::internal(format!("node {} sent an unexpected response", archive.node())));
                };
                if replies.send(Ok(wire::ImageArchive { data })).await.is_err() {
                    break;
                }
            }
            Ok(())
        }))
    }

    async fn push(&self, request: Request<wire::PushImageRequest>) -> Reply<Self::PushStream> {
        let push = request.into_inner();
        let node = self.pusher(&push.reference, &push.node).await?;
        let mut answer = self.broker.request(&node, AgentRequest::ImagePush(push)).await?;
        Ok(reply::stream(&self.shutdown, |replies| async move {
            while let Some(part) = answer.next().await {
                let Part::Pushed(pushed) = part? else {
                    return Err(Status::internal(format!("node {} sent an unexpected response", answer.node())));
                };
                if replies.send(Ok(pushed)).await.is_err() {
                    break;
                }
            }
            Ok(())
        }))
    }

    async fn lookup(&self, request: Request<wire::LookupImageRequest>) -> Reply<wire::LookupImageResponse> {
        checked(&request.get_ref().reference)?;
        images::resolve::lookup(&self.cluster.read(), &self.broker, request.into_inner()).await.map(Response::new)
    }

    async fn verify(&self, request: Request<wire::VerifyRequest>) -> Reply<wire::VerifyResponse> {
        let nodes = images::nodes(&self.cluster.read(), &[])?;
        let node = nodes.first().ok_or_else(|| Status::unavailable("no node is Ready"))?;
        self.broker.request(node, AgentRequest::Verify(request.into_inner())).await?.images().await?;
        Ok(Response::new(wire::VerifyResponse {}))
    }

    async fn search(&self, request: Request<wire::SearchImagesRequest>) -> Reply<wire::SearchImagesResponse> {
        let nodes = images::nodes(&self.cluster.read(), &[])?;
        let node = nodes.first().ok_or_else(|| Status::unavailable("no node is Ready"))?;
        let mut answer = self.broker.request(node, AgentRequest::ImageSearch(request.into_inner())).await?;
        match answer.next().await {
            Some(Ok(Part::Found(found))) => Ok(Response::new(found)),
            Some(Err(error)) => Err(error.into()),
            _ => Err(NodeRequestError::Lost(node.clone()).into()),
        }
    }

    async fn prune(&self, request: Request<wire::PruneImagesRequest>) -> Reply<wire::PruneImagesResponse> {
        let requester = requester(&request)?;
        let wire::PruneImagesRequest { nodes, all } = request.into_inner();
        let nodes = images::nodes(&self.cluster.read(), &nodes)?;
        self.prune_on(requester, &nodes, wire::ImagePrune { all, ..Default::default() }).await
    }

    async fn plan_prune(&self, request: Request<wire::PlanPruneRequest>) -> Reply<wire::PlanPruneResponse> {
        let state = self.cluster.read();
        let nodes = images::nodes(&state, &request.get_ref().nodes)?;
        let local_tags = images::remove::prune::local_tags(&state, &self.broker, &nodes).await?;
        Ok(Response::new(wire::PlanPruneResponse { local_tags }))
    }

    async fn prune_selected(
        &self,
        request: Request<wire::PruneSelectedImagesRequest>,
    ) -> Reply<wire::PruneImagesResponse> {
        let requester = requester(&request)?;
        let wire::PruneSelectedImagesRequest { images: selected, all } = request.into_inner();
        let nodes = images::nodes(&self.cluster.read(), &[])?;
        let only = Some(wire::ImageIds { ids: selected });
        self.prune_on(requester, &nodes, wire::ImagePrune { all, in_use: Vec::new(), only }).await
    }
}

impl ImagesApi {
    async fn prune_on(
        &self,
        requester: Requester,
        nodes: &[NodeId],
        mut prune: wire::ImagePrune,
    ) -> Reply<wire::PruneImagesResponse> {
        prune.in_use.extend(images::in_use(&self.cluster.read())?);
        let answers = nodes.iter().map(|node| async {
            let mut answer = self.broker.request(node, AgentRequest::ImagePrune(prune.clone())).await?;
            match answer.next().await {
                Some(Ok(Part::Pruned(pruned))) => Ok(pruned),
                Some(Err(error)) => Err(error),
                _ => Err(NodeRequestError::Lost(node.clone())),
            }
        });
        let (mut pruned, mut errors) = (Vec::new(), Vec::new());
        for answer in join_all(answers).await {
            match answer {
                Ok(node) => pruned.push(node),
                Err(error) => errors.push(error),
            }
        }
        if prune.all {
            images::remove::prune::record(&self.cluster, requester, &pruned).await;
        }
        if errors.is_empty() {
            return Ok(Response::new(wire::PruneImagesResponse { nodes: pruned }));
        }
        let pruned: Vec<String> = pruned.into_iter().map(|pruned| pruned.node).collect();
        Err(images::partial_failure(errors, "unused images were removed from", &pruned))
    }

    /// The node that pushes the image. A named one gets it first, because only that node may reach the registry.
    async fn pusher(&self, reference: &str, node: &str) -> Result<NodeId, Status> {
        let absent = match self.found(reference, node).await {
            Err(status) if status.code() == Code::NotFound && !node.is_empty() => status,
            found => return Ok(found?.0),
        };
        let state = self.cluster.read();
        let (node, (holder, _)) = (resolve_node(&state, node)?, self.found(reference, "").await?);
        // The name belongs to another variant of the image on a node of another architecture.
        if share::kind(&state, holder.as_str()) != share::kind(&state, node.as_str()) {
            return Err(absent);
        }
        for answer in images::copy(&self.broker, &holder, std::slice::from_ref(&node), reference, "").await? {
            answer?;
        }
        Ok(node)
    }

    /// The first node that has the image, and the details that it reports.
    pub(crate) async fn found(&self, reference: &str, node: &str) -> Result<(NodeId, wire::ImageDetails), Status> {
        let named: Vec<String> = Some(node.to_owned()).filter(|node| !node.is_empty()).into_iter().collect();
        let nodes = images::nodes(&self.cluster.read(), &named)?;
        let mut errors = Vec::new();
        for node in nodes {
            let inspect = wire::ImageInspect { reference: reference.to_owned() };
            let message = match self.broker.request(&node, AgentRequest::ImageInspect(inspect)).await {
                Ok(mut answer) => answer.next().await,
                Err(error) => Some(Err(error)),
            };
            match message {
                Some(Ok(Part::ImageDetails(mut details))) => {
                    if let Some(image) = &mut details.image {
                        image.node = node.to_string();
                    }
                    return Ok((node, details));
                }
                Some(Err(error)) => errors.push(error),
                _ => errors.push(NodeRequestError::Lost(node)),
            }
        }
        Err(AskErrors(errors).into())
    }
}

fn checked(name: &str) -> Result<(), Status> {
    image_reference_allowed(name).map_err(|problem| Status::invalid_argument(format!("field name: {problem}")))
}
