//! Collects the imports between the modules of a crate. Ignores tests, and paths inside the arguments of
//! macros.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use syn::{
    Attribute, ItemMod, ItemUse, Meta, UseTree,
    visit::{self, Visit},
};

/// The names from the crate's root to a module or an item.
pub type ItemPath = Vec<String>;

/// A reference from a module to an item, in a `use` declaration or in a qualified path.
pub struct Import {
    pub from: ItemPath,
    pub to: ItemPath,
}

struct ImportCollector {
    /// The crate's `src`.
    src_directory: PathBuf,
    /// The module that is being read.
    module: ItemPath,
    imports: Vec<Import>,
    /// The names that the crate's root imports, each with its origin.
    reexports: BTreeMap<String, ItemPath>,
}

/// Returns the imports of the library in this directory. A name that the crate's root re-exports resolves to
/// its origin.
pub fn of_crate(directory: &Path) -> Vec<Import> {
    let src_directory = directory.join("src");
    let mut collector = ImportCollector {
        src_directory: src_directory.clone(),
        module: Vec::new(),
        imports: Vec::new(),
        reexports: BTreeMap::new(),
    };
    collector.read(&src_directory.join("lib.rs"));
    for import in &mut collector.imports {
        if let Some(origin) = import.to.first().and_then(|name| collector.reexports.get(name)) {
            import.to = origin.clone();
        }
    }
    collector.imports
}

impl ImportCollector {
    fn read(&mut self, file: &Path) {
        let source = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        self.visit_file(&syn::parse_file(&source).expect("the file should be valid Rust"));
    }

    /// Makes a path absolute. A path that does not begin with `crate` or `super` cannot leave its module.
    fn resolve(&self, segments: &[String]) -> ItemPath {
        let mut path = self.module.clone();
        for name in segments {
            match name.as_str() {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                "self" => {}
                _ => path.push(name.clone()),
            }
        }
        path
    }

    fn add_import(&mut self, segments: &[String]) {
        self.imports.push(Import { from: self.module.clone(), to: self.resolve(segments) });
    }

    fn add_use_tree(&mut self, prefix: &[String], tree: &UseTree) {
        let path_to = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        let (segments, alias) = match tree {
            UseTree::Path(path) => return self.add_use_tree(&path_to(&path.ident), &path.tree),
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.add_use_tree(prefix, tree));
            }
            UseTree::Glob(_) => return self.add_import(prefix),
            UseTree::Name(name) => (path_to(&name.ident), &name.ident),
            UseTree::Rename(rename) => (path_to(&rename.ident), &rename.rename),
        };
        if self.module.is_empty() {
            self.reexports.insert(alias.to_string(), self.resolve(&segments));
        }
        self.add_import(&segments);
    }
}

impl Visit<'_> for ImportCollector {
    fn visit_item_mod(&mut self, module: &ItemMod) {
        if module.attrs.iter().any(is_cfg_test) {
            return;
        }
        self.module.push(module.ident.to_string());
        if module.content.is_some() {
            visit::visit_item_mod(self, module);
        } else {
            let module_path = self.src_directory.join(self.module.join("/"));
            let file = module_path.with_extension("rs");
            self.read(&if file.exists() { file } else { module_path.join("mod.rs") });
        }
        self.module.pop();
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        if !item.attrs.iter().any(is_cfg_test) {
            self.add_use_tree(&[], &item.tree);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let segments: Vec<_> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        self.add_import(&segments);
        visit::visit_path(self, path);
    }
}

fn is_cfg_test(attribute: &Attribute) -> bool {
    matches!(&attribute.meta, Meta::List(list) if list.path.is_ident("cfg") && list.tokens.to_string() == "test")
}
