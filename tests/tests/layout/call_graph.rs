//! The calls between the functions of several crates, found by name.
//!
//! There is no type inference. A method is found by the declared types of the fields and parameters that have its
//! receiver's name, or else by a type of the same crate that is named like the receiver. A `move` closure is assumed to
//! run on another thread. Calls through traits, and methods of other receivers, are not followed.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    path::Path,
};

use syn::{
    Block, Expr, Item, Signature,
    parse::ParseStream,
    visit::{self, Visit},
};

use crate::source::{ItemPath, is_for_tests, list_imports, visit_modules};

/// The name of a crate, and a name in it.
type NameInCrate = (String, String);

#[derive(Default)]
pub(crate) struct CallGraph {
    pub(crate) functions: Vec<Function>,
    /// The indexes of the functions that are not async, by name.
    by_name: BTreeMap<String, Vec<usize>>,
    /// The types in the declarations of fields and parameters, by the names of those.
    types: BTreeMap<NameInCrate, BTreeSet<NameInCrate>>,
    /// The paths that each module imports, by name.
    imports: BTreeMap<ItemPath, BTreeMap<String, ItemPath>>,
}

pub(crate) struct Function {
    /// Begins with the crate's name.
    module: ItemPath,
    /// The type whose `impl` has the function.
    owner: Option<String>,
    name: String,
    /// The number of arguments after `self`. `None` if there is no `self`.
    method_arguments: Option<usize>,
    /// The calls that run on the caller's thread before the function returns.
    pub(crate) calls: Vec<Call>,
    /// The calls in async code that are not awaited. All calls of a `drop` count, because async code may drop any value.
    pub(crate) async_calls: Vec<Call>,
}

pub(crate) enum Call {
    Path(ItemPath),
    Method { receiver: String, name: String, arguments: usize },
}

impl Function {
    pub(crate) fn crate_name(&self) -> &str {
        &self.module[0]
    }

    pub(crate) fn path(&self) -> String {
        let names = self.module.iter().chain(&self.owner).chain([&self.name]);
        Vec::from_iter(names.map(String::as_str)).join("::")
    }
}

impl CallGraph {
    /// Adds a crate, whose modules' files are in `directory`.
    pub(crate) fn add_crate(&mut self, name: &str, items: &[Item], directory: &Path) {
        visit_modules(Vec::new(), items, directory, &mut |path, items| {
            let module = [vec![name.to_owned()], path].concat();
            let mut reader = ModuleReader { graph: self, module, owner: None };
            items.iter().for_each(|item| reader.visit_item(item));
        });
    }

    /// Replaces the first name of a path with the path that the caller's module imports under that name.
    pub(crate) fn expand(&self, caller: &Function, path: &[String]) -> ItemPath {
        match self.imports.get(&caller.module).and_then(|imports| imports.get(&path[0])) {
            Some(import) => [import, &path[1..]].concat(),
            None => path.to_vec(),
        }
    }

    /// Returns the indexes of the functions that the call may run.
    pub(crate) fn resolve(&self, caller: &Function, call: &Call) -> Vec<usize> {
        match call {
            Call::Path(path) => self.resolve_path(caller, &self.expand(caller, path)),
            Call::Method { receiver, name, arguments } => self.resolve_method(caller, receiver, name, *arguments),
        }
    }

    fn resolve_path(&self, caller: &Function, path: &[String]) -> Vec<usize> {
        let (name, parents) = path.split_last().unwrap();
        let is_in_workspace = parents.first().is_some_and(|first| first.starts_with("roster_"));
        let crate_name = if is_in_workspace { &parents[0] } else { &caller.module[0] };
        self.find(name, |function| {
            let Some(parent) = parents.last() else {
                return function.owner.is_none() && function.module == caller.module;
            };
            if function.module[0] != *crate_name || parents[0] == "std" {
                return false;
            }
            match (&function.owner, parent.as_str()) {
                (Some(_), "Self") => function.owner == caller.owner,
                (Some(owner), _) => owner == parent,
                (None, "super" | "crate") => caller.module.starts_with(&function.module),
                // A crate's root may export the function of any module.
                (None, _) => function.module.last() == Some(parent) || parent == crate_name,
            }
        })
    }

    fn resolve_method(&self, caller: &Function, receiver: &str, name: &str, arguments: usize) -> Vec<usize> {
        let is_method = |function: &Function| function.method_arguments == Some(arguments);
        if matches!(receiver, "self" | "this") {
            let is_own = |function: &Function| function.owner == caller.owner && function.module[0] == caller.module[0];
            return self.find(name, |function| is_method(function) && is_own(function));
        }
        if let Some(types) = self.types.get(&(caller.module[0].clone(), receiver.to_owned())) {
            let is_declared = |function: &Function| {
                types.iter().any(|(of, name)| of == function.crate_name() && function.owner.as_ref() == Some(name))
            };
            let declared = self.find(name, |function| is_method(function) && is_declared(function));
            if !declared.is_empty() {
                return declared;
            }
        }
        let type_name = receiver.replace('_', "");
        self.find(name, |function| {
            let is_named = function.owner.as_ref().is_some_and(|owner| owner.eq_ignore_ascii_case(&type_name));
            is_method(function) && is_named && function.module[0] == caller.module[0]
        })
    }

    fn find(&self, name: &str, matches: impl Fn(&Function) -> bool) -> Vec<usize> {
        let named = self.by_name.get(name).into_iter().flatten().copied();
        named.filter(|index| matches(&self.functions[*index])).collect()
    }
}

struct ModuleReader<'g> {
    graph: &'g mut CallGraph,
    module: ItemPath,
    owner: Option<String>,
}

impl ModuleReader<'_> {
    fn add_function(&mut self, signature: &Signature, body: &Block) {
        self.visit_signature(signature);
        let name = signature.ident.to_string();
        let is_async = signature.asyncness.is_some() || name == "drop";
        let context = if is_async { Context::Async } else { Context::Caller };
        let mut reader = BodyReader { context, calls: Vec::new(), async_calls: Vec::new() };
        reader.visit_block(body);
        if !is_async {
            self.graph.by_name.entry(name.clone()).or_default().push(self.graph.functions.len());
        }
        self.graph.functions.push(Function {
            module: self.module.clone(),
            owner: self.owner.clone(),
            name,
            method_arguments: signature.receiver().map(|_| signature.inputs.len() - 1),
            calls: reader.calls,
            async_calls: reader.async_calls,
        });
    }

    fn add_type(&mut self, name: &syn::Ident, declared: &syn::Type) {
        let mut reader = NameReader::default();
        reader.visit_type(declared);
        let imports = self.graph.imports.entry(self.module.clone()).or_default();
        let types = self.graph.types.entry((self.module[0].clone(), name.to_string())).or_default();
        for type_name in reader.0 {
            let other_crate = imports.get(&type_name).map(|path| &path[0]).filter(|name| name.starts_with("roster_"));
            types.insert((other_crate.unwrap_or(&self.module[0]).clone(), type_name));
        }
    }
}

impl Visit<'_> for ModuleReader<'_> {
    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        let imports = self.graph.imports.entry(self.module.clone()).or_default();
        imports.extend(list_imports(Vec::new(), &item.tree).into_iter().filter_map(|(name, path)| Some((name?, path))));
    }

    fn visit_item_impl(&mut self, item: &syn::ItemImpl) {
        if let syn::Type::Path(owner) = &*item.self_ty
            && !is_for_tests(&item.attrs)
        {
            self.owner = owner.path.segments.last().map(|segment| segment.ident.to_string());
            visit::visit_item_impl(self, item);
            self.owner = None;
        }
    }

    fn visit_item_fn(&mut self, item: &syn::ItemFn) {
        if !is_for_tests(&item.attrs) {
            self.add_function(&item.sig, &item.block);
        }
    }

    fn visit_impl_item_fn(&mut self, item: &syn::ImplItemFn) {
        if !is_for_tests(&item.attrs) {
            self.add_function(&item.sig, &item.block);
        }
    }

    fn visit_field(&mut self, field: &syn::Field) {
        if let Some(name) = &field.ident {
            self.add_type(name, &field.ty);
        }
    }

    fn visit_pat_type(&mut self, parameter: &syn::PatType) {
        if let syn::Pat::Ident(name) = &*parameter.pat {
            self.add_type(&name.ident, &parameter.ty);
        }
    }

    /// Each child is a module of its own.
    fn visit_item_mod(&mut self, _: &syn::ItemMod) {}
}

#[derive(Default)]
struct NameReader(BTreeSet<String>);

impl Visit<'_> for NameReader {
    fn visit_ident(&mut self, name: &syn::Ident) {
        self.0.insert(name.to_string());
    }
}

/// Where a part of a function's body runs.
#[derive(Clone, Copy)]
enum Context {
    Caller,
    Async,
    OtherThread,
}

struct BodyReader {
    context: Context,
    calls: Vec<Call>,
    async_calls: Vec<Call>,
}

impl BodyReader {
    fn add(&mut self, call: Call) {
        match self.context {
            Context::Caller => self.calls.push(call),
            Context::Async => self.async_calls.push(call),
            Context::OtherThread => {}
        }
    }

    fn visit_in(&mut self, context: Context, visit: impl FnOnce(&mut Self)) {
        let outer = mem::replace(&mut self.context, context);
        visit(self);
        self.context = outer;
    }

    /// Visits the arguments of a call. Those of `blocking` and similar functions may block.
    fn visit_arguments(&mut self, call: &syn::ExprCall) {
        let may_block = last_name(&call.func).contains("blocking");
        for argument in &call.args {
            if may_block && matches!(argument, Expr::Closure(_) | Expr::Path(_)) {
                self.visit_in(Context::OtherThread, |reader| reader.visit_expr(argument));
            } else {
                self.visit_expr(argument);
            }
        }
    }
}

impl Visit<'_> for BodyReader {
    fn visit_expr(&mut self, expression: &Expr) {
        match expression {
            Expr::Async(block) => self.visit_in(Context::Async, |reader| reader.visit_expr_async(block)),
            Expr::Closure(closure) if closure.asyncness.is_some() => {
                self.visit_in(Context::Async, |reader| reader.visit_expr_closure(closure));
            }
            Expr::Closure(closure) if closure.capture.is_some() => {
                self.visit_in(Context::OtherThread, |reader| reader.visit_expr_closure(closure));
            }
            Expr::Await(awaited) => match &*awaited.base {
                Expr::Call(call) => self.visit_arguments(call),
                Expr::MethodCall(call) => self.visit_expr_method_call(call),
                other => self.visit_expr(other),
            },
            Expr::Call(call) => {
                match &*call.func {
                    Expr::Path(function) => self.add(Call::Path(names_of(&function.path))),
                    other => self.visit_expr(other),
                }
                self.visit_arguments(call);
            }
            // A single name may be a variable.
            Expr::Path(function) if function.path.segments.len() > 1 => self.add(Call::Path(names_of(&function.path))),
            Expr::MethodCall(call) => {
                let receiver = last_name(&call.receiver);
                self.add(Call::Method { receiver, name: call.method.to_string(), arguments: call.args.len() });
                self.visit_expr_method_call(call);
            }
            other => visit::visit_expr(self, other),
        }
    }

    /// Visits everything in the macro that parses as an expression, such as the branches of `select!`.
    fn visit_macro(&mut self, invocation: &syn::Macro) {
        let parse = |input: ParseStream<'_>| {
            while !input.is_empty() {
                if input.fork().parse::<Expr>().is_ok() {
                    self.visit_expr(&input.parse()?);
                } else {
                    input.step(|cursor| Ok(((), cursor.token_tree().unwrap().1)))?;
                }
            }
            Ok(())
        };
        invocation.parse_body_with(parse).unwrap();
    }
}

fn names_of(path: &syn::Path) -> ItemPath {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

/// The name of the variable, field or function. Empty for other expressions.
fn last_name(expression: &Expr) -> String {
    match expression {
        Expr::Path(path) => names_of(&path.path).pop().unwrap(),
        Expr::Field(syn::ExprField { member: syn::Member::Named(name), .. }) => name.to_string(),
        _ => String::new(),
    }
}
